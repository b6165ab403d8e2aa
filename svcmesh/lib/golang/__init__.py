"""Numbers, durations, strings, patterns, JSON and HCL as Go programs read and write them."""
