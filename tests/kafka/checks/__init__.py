"""The checks of check.py, one module for each client."""
