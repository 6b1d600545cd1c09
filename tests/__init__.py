"""The Python tests. Their modules import each other by full name, from the root of the repository."""
