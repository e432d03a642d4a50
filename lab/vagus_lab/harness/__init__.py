"""A lab of hosts in namespaces, with real tunnels, broker and etcd, and named faults to inject.

The tests, the demo and the benchmarks use it.
"""

from vagus_lab.harness.faults import FAULTS, fault_help
from vagus_lab.harness.hosts import HostSpec, LabHost
from vagus_lab.harness.lab import Lab, sweep
from vagus_lab.harness.measure import EtcdWatch, TcpStream, UdpStream
from vagus_lab.harness.namespaces import LabError, LabProcess

__all__ = ["FAULTS", "EtcdWatch", "HostSpec", "Lab", "LabError", "LabHost", "LabProcess", "TcpStream", "UdpStream"]
__all__ += ["fault_help", "sweep"]
