"""What operators do, with the commands of the manual. schedule.py lists these events."""
