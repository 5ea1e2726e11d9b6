"""Cluster-wide locks through Glockwork's agent: see glockwork.locks."""
