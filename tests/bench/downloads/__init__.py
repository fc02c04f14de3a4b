"""`scripts/bench downloads`: a node compared with plain aria2c, over HTTPS. It sees the node only from outside."""
