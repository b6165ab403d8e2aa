"""An HTTP server for whoever needs one: connections, routing, bodies, waiting queries."""
