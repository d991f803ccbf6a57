"""Pure decision logic: functions that take the known state and return what to do."""
