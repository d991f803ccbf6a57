"""The volume's log, pages, quorums and recovery. Pure: no sockets, files, clocks or random numbers."""
