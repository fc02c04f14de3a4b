"""Find, start, supervise and control this node's aria2c."""
