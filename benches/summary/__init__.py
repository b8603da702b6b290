"""The modules of benches/chart.py."""
