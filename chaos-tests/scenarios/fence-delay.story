## With the default fence delay: pauses of the network, hosts that return late, and changes of the setting.

# A pause of {pause} at {whom} costs nothing, with {means}
each pause: 5s | 27s
each whom: hv4 | the leader
each means: bmcs | bmcs, guards
cluster 3 coordinators 2 hypervisors with {means}, fence delay 30
guests a on hv4, b on hv1
always: a, b stay; nobody was switched off
cut {whom} off
wait {pause}
heal the network
wait 15s
finally: well

# A change of the leader late in a pause does not make the guard strike
cluster 3 coordinators 1 hypervisor with bmcs, guards, fence delay 30
guests a on hv4
always: a stays; nobody was switched off
cut hv4 off
wait 26s
leadership moves
wait 1s
heal the network
wait 20s
finally: well

# Pauses do not add up
cluster 3 coordinators 1 hypervisor with bmcs, fence delay 30
guests a on hv4
always: a stays; nobody was switched off
repeat 3 times:
  cut hv4 off
  wait 20s
  heal the network
  wait 4s
finally: well

# A host that stays cut off is powered off after the delay
cluster 3 coordinators 1 hypervisor with bmcs, fence delay 30
guests a on hv4
cut hv4 off
for 29s: a stays; nobody was switched off
within 3s: a runs elsewhere than hv4; hv4 was switched off
finally: well

# A host without power is recovered without the delay
cluster 3 coordinators 1 hypervisor with bmcs, fence delay 30
guests a on hv4
power off hv4
within 5s: a runs elsewhere than hv4
finally: well

# An administrator does not have to wait for the delay
cluster 3 coordinators 1 hypervisor with bmcs, fence delay 30
guests a on hv4
cut hv4 off
within 5s: hv4 is fencing
admin: fence hv4 --force
within 3s: a runs elsewhere than hv4
finally: well

# Disarming during the delay saves the host
cluster 3 coordinators 1 hypervisor with bmcs, fence delay 30
guests a on hv4
cut hv4 off
within 5s: hv4 is fencing
admin: disarm
for 40s: a stays; nobody was switched off
admin: arm
for 29s: a stays; nobody was switched off
within 3s: a runs elsewhere than hv4
finally: well

# The only switch reboots, and one port is late; then {meanwhile}
each meanwhile: wait 1s | leadership moves
cluster 3 coordinators 1 hypervisor with bmcs, fence delay 30
guests a on hv4, b on hv1
always: a, b stay; nobody was switched off
cut hv1 off
cut hv2 off
cut hv3 off
wait 20s
heal the network
cut hv4 off
wait 15s
{meanwhile}
wait 60s
heal the network
finally: well

# A host that does not return with the coordinators gets five minutes
cluster 1 coordinator 1 hypervisor with bmcs, fence delay 30
guests a on hv2
kill hv1
cut hv2 off
start hv1
for 295s: a stays; nobody was switched off
within 15s: a runs on hv1
finally: well

# A coordinator that was {away} while the others kept their quorum gives no host five minutes
each away: restarted => restart hv2 | cut off => cut hv2 off
cluster 3 coordinators 4 hypervisors with bmcs, fence delay 30
guests a on hv4
leadership moves to hv1
cut hv4 off
{end of away}
wait 5s
heal hv2
cut hv4 off
wait 3s
leadership moves to hv2
within 45s: a runs elsewhere than hv4
finally: well

# A host that was back after an outage gets only the delay, also from the next leader
cluster 3 coordinators 1 hypervisor with bmcs, fence delay 30
guests a on hv4
kill the coordinators
start the coordinators
wait 15s
cut hv4 off
leadership moves
within 35s: a runs elsewhere than hv4
finally: well

# The delay becomes {new} s, {moment} before a guarded host is cut off
each new: 3 | 50
each moment: 0ms | 300ms | 600ms | 3s
cluster 3 coordinators 1 hypervisor with guards, fence delay 30
guests a on hv4
admin: fence delay {new}
wait {moment}
cut hv4 off
wait 60s
finally: well; a runs

# A guarded host that is cut off keeps the delay that it knows
cluster 3 coordinators 1 hypervisor with guards, fence delay 30
guests a on hv4
cut hv4 off
admin: fence delay 3
for 30s: a stays
within 12s: a runs elsewhere than hv4
finally: well
