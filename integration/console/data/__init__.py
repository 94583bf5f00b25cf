"""Reading, editing and querying data in the console."""
