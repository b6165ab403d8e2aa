"""The commands, with one module or package for each. `COMMANDS` in `cli/root.py` lists them."""
