"""Measures the CPU, memory and disk writes of each container, service and pod, without privileges.

`cgroups.py` finds them, and `pods.py` names the pods. `meter.py` reads each figure from the cgroup if that has it, and
otherwise from the processes (`processes.py`, `writes.py`). `growth.py` finds what has taken the memory, and `probe.py`
adds the result to the reports.
"""
