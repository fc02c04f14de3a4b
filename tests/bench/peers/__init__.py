"""`scripts/bench peers`: one run against other programs, which writes the table and the chart of the documentation."""
