"""Files from templates, kept up to date with discovery and keys: for programs that read no DNS.

A client of the agent, in a process of its own. A file is only ever replaced by one that was made
from answers: while nobody answers, the last one stays.
"""
