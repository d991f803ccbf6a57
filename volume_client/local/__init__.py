"""The local cache: pages of the volume on the disk of the instance."""
