"""aria2's RPC interface for the whole cluster: JSON-RPC over HTTP and WebSocket, and XML-RPC.

Source: aria2 manual, "RPC INTERFACE"; details that it leaves open are as in aria2 1.37. `docs/clients.md` lists the
differences.
"""
