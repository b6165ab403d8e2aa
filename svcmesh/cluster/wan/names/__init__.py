"""Keeps apart two clusters that have, or had, the same datacenter name.

Start with `name_claims.py`.
"""
