"""Runs inside the virtual machine: executes one shell script per JSON line and returns status and output."""

import json
import os
import subprocess

# Only the python3 in this folder can load the libraries.
os.environ["PATH"] = f"/opt/vagus/current/bin:{os.environ['PATH']}"

with open("/dev/virtio-ports/commands", "r+b", buffering=0) as port, open(port.fileno(), "w", closefd=False) as answers:
    answers.write('[0, "booted"]\n')
    answers.flush()
    for line in port:
        argv = ["sh", "-ec", json.loads(line)]
        done = subprocess.run(argv, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, errors="replace", check=False)
        answers.write(json.dumps([done.returncode, done.stdout]) + "\n")
        answers.flush()
