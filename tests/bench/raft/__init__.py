"""Our Raft compared with stock pysyncobj, as real processes on loopback.

One process is the driver (`__main__`, `cluster`, and a module per benchmark), and each node has its own (`ours`,
`stock`). A stock node never imports our Raft, which patches the library.
"""
