## Hosts that answer, but can't run their VMs. The hang timeout is the default of 120 s.

# A host with a {state} system disk gets no VMs, and keeps those that it has
each state: full | read-only
cluster 1 coordinator 2 hypervisors with bmcs, fence delay 30
guests a on hv2, b on hv3, c on hv1, d on hv1
always: b, c, d stay
system disk of hv3 is {state}
within 40s: fault node-unfit.hv3 stands
power off hv2
within 5s: a runs on hv1
finally: well

# A start that a host refuses is tried on another
cluster 1 coordinator 2 hypervisors with bmcs, fence delay 30
guests a on hv2, b on hv1
hypervisor of hv3 fails 100 starts
power off hv2
within 8s: a runs on hv1
finally: well

# A frozen QEMU is restarted, and its neighbour stays
cluster 1 coordinator 1 hypervisor with bmcs, fence delay 30
guests a on hv2, b on hv2
always: b stays; nobody was switched off
guest a freezes
within 20s: a shows "blocked"; fault vm-stalled.a stands
for 115s: a stays
within 10s: a was started twice; a runs; fault vms-restarted stands
finally: well

# A VM whose writes fail is restarted, but not again and again
cluster 1 coordinator 1 hypervisor with bmcs, fence delay 30
guests a on hv2, b on hv2
always: b stays; nobody was switched off
guest a fails to write
within 20s: a shows "blocked"; fault vm-stalled.a stands
for 115s: a stays
within 10s: a was started twice; a shows "running"
guest a fails to write
within 20s: a shows "blocked"
for 150s: a was started twice; fault vm-stalled.a stands
admin: stop a
within 5s: a shows "stopped"
admin: start a
finally: well

# A host that does not reach the primary has a fault, and keeps its VMs
cluster 3 coordinators 1 hypervisor with bmcs, fence delay 30
guests a on hv4
always: a stays; nobody was switched off
leadership moves to hv3
now: hv1 is the primary
cut hv4 from hv1 both ways
within 30s: fault network-tunnel.hv4 stands
for 45s: hv1 is the primary
finally: well

# When the storage of {whom} hangs, the host is fenced
each whom: hv1 | hv2
cluster 3 coordinators with bmcs, fence delay 30
guests a on {whom}, b on hv3
always: b stays
storage of {whom} hangs
within 45s: a shows "blocked"; fault vm-stalled.a stands
for 115s: a stays; nobody was switched off
within 20s: a runs elsewhere than {whom}; {whom} was switched off
finally: well

# Storage that hangs for all ends no VM, even on the host that is last to get it back
cluster 1 coordinator 1 hypervisor with bmcs, fence delay 30
guests a on hv2, b on hv1
always: a, b stay; nobody was switched off
storage of hv1, hv2 hangs
within 45s: a shows "blocked"; b shows "blocked"
wait 130s
storage of hv1 answers
wait 90s
storage of hv2 answers
within 20s: a shows "running"
finally: well

# A pool whose check hangs blocks no VM that still writes
cluster 1 coordinator 1 hypervisor with bmcs, fence delay 30
guests a on hv2
always: a stays; a shows "running"; nobody was switched off
wait 20s
storage of hv2 hangs
hypervisor of hv2 is well
within 30s: fault pool.hv2 stands
wait 150s
finally: well

# A VM that is stopped on a mount that is known to hang stays on until the mount answers
cluster 1 coordinator 1 hypervisor with bmcs, fence delay 30
guests a on hv2
storage of hv2 hangs
within 45s: a shows "blocked"
admin: stop a
for 30s: a runs on hv2; a shows "blocked"
storage of hv2 answers
within 20s: a shows "stopped"; a runs nowhere
finally: well

# A VM that is stopped on a hung mount is not off until its last writes have arrived
cluster 1 coordinator 1 hypervisor with bmcs, fence delay 30
guests a on hv2
storage of hv2 hangs
admin: stop a
within 5s: a runs nowhere
within 45s: a shows "blocked"
restart hv2
for 30s: a shows "blocked"
storage of hv2 answers
within 20s: a shows "stopped"
finally: well
