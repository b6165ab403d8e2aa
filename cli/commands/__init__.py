"""The commands, with one module or package for each. `COMMANDS` in `cli/main.py` lists them."""
