# Adds to docker-compose.yml the device that fs-node exec needs, and that workloads use if they have it. It is a file of
# its own because a container does not start if the host lacks one of its devices.

x-faulting: &faulting
  devices: ["/dev/userfaultfd:/dev/userfaultfd:rw"]

services:
  node1: *faulting
  node2: *faulting
  node3: *faulting
  node4: *faulting
