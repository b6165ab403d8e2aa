"""Compares the DNS answers and the costs of two versions of the agent under the same faults.

    schedules   Builds short schedules from the model's faults, and runs them on a fixed timetable
    scoring     Counts wrong answers, without the model's exemptions
    costs       Counts requests, bytes and log lines
    versions    Scores schedules with the agent of a commit, and saves the scores
    worker      The process in which one version runs
    totals      Sums the scores, and finds small but consistent losses
    command     Lists the schedules that got worse

Both versions run on the simulated kernel of the working tree.
"""
