"""Discovery of nodes over multicast DNS. The only adapter that imports zeroconf."""
