"""`vagus-demo` runs a real fleet on this machine, without root or any setup."""
