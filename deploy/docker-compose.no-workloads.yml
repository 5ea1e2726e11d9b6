# Extends docker-compose.mount.yml so that the nodes run fs-node mount, as real hosts do. Such a node refuses workloads.
# If its lease expires, it pauses, whereas fs-node run exits.

services:
  node1:
    command: fs-node mount --foreground --wait forever /volume/volume /mnt
      --name node1 --advertise ${GLOCKWORK_NET:-10.71.70}.21:7190
  node2:
    command: fs-node mount --foreground --wait forever /volume/volume /mnt
      --name node2 --advertise ${GLOCKWORK_NET:-10.71.70}.22:7190
  node3:
    command: fs-node mount --foreground --wait forever /volume/volume /mnt
      --name node3 --advertise ${GLOCKWORK_NET:-10.71.70}.23:7190
  node4:
    command: fs-node mount --foreground --wait forever /volume/volume /mnt
      --name node4 --advertise ${GLOCKWORK_NET:-10.71.70}.24:7190
