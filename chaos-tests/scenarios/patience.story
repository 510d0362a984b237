## Coordinators whose elections are slower than usual (`store.patience`): a leader that is followed goes on longer without
## hearing of it, and no two hosts ever have the primary's address.

# With patience {n} the old leader does not hear of the new one, and the primary hears only the old one
each n: 1 | 2 | 3 | 4 | 5 | 6 | 7 | 8 | 9 | 10
cluster 5 coordinators with patience {n}
guests a on hv4
always: a stays
leadership moves to hv1
within 60s: hv1 leads
admins: hand over the primary to hv2
within 30s: hv2 is the primary
cut hv3, hv4, hv5 from hv1, hv2 one way
leadership moves to hv3
within 60s: not hv2 is the primary
finally: well

# With patience {n} leader and primary change again and again
each n: 2 | 5 | 10
cluster 3 coordinators 1 hypervisors with bmcs, patience {n}
guests a on hv4
always: a stays
repeat 6 times:
  leadership moves
  admin: hand over the primary
  wait 5s
kill the leader
wait 40s
finally: well
