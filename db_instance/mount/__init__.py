"""The FUSE server: presents the volume's files as a directory, by speaking the kernel's protocol on /dev/fuse."""
