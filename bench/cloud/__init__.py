"""The benchmark of three machines that are limited by their disks."""
