"""The Python API: functions that run studies, and the objects that hold results."""
