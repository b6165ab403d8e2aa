"""The agent: wires all components together and manages the process lifecycle."""
