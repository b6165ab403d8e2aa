"""Go-compatible handling of numbers, durations, strings, regular expressions, JSON and HCL."""
