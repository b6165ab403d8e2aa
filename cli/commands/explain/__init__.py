"""`svcmesh why` and `svcmesh resolve`, which explain health and DNS answers.

Only the agent knows which instances its DNS selects. `verdicts.py` asks it, and no module here
repeats that selection.
"""
