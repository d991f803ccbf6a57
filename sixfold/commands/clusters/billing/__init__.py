"""What a cluster would have cost in Aurora.

- Instances are billed by the second, for at least 10 minutes after each creation, start or class change. One that
  returns within a minute has not started anew. ACUs and a resume have no minimum.
- Storage is the space that files use in one copy. A clone pays for the share of its bytes that no other volume uses.
- A read is one engine page from a storage node. Each commit of the volume is one write for each 4 KiB of its log.
- A backup is the volume's size at the start of the window plus all log within it, but at most the sum of its daily
  sizes, minus one volume. The window is the longer of the cluster's and the backup's, up to 35 days. A snapshot is
  billed in full once it is older than that, or its cluster is deleted.
- A secondary region pays for the log that it receives.
- A deleted cluster shares its lines with a later one of the same name. Beyond 40 in a month, the oldest are combined.
- An instance that stops loses its last seconds of usage, and up to an hour if the control plane crashes with it.
"""
