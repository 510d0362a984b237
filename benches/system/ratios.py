"""PVC's CPU time as a multiple of its peer's, as it was measured before. A benchmark fails only if it has become clearly worse."""

STORED = {
    # Beside qemu-img convert; the median of the default disks.
    "import": 4.4,
    "export": 5.8,
    # Of the data of a disk that was copied ahead.
    "read in the final run": 1.0,
    "sent in the final run": 0.0101,
    # Beside restic.
    "first backup": 0.22,
    "1 % changed": 0.021,
    "restore": 0.55,
    # Beside an empty repository.
    "unchanged VM at 20 TiB": 1.18,
    # Beside the same path without PVC's tables.
    "bridged packets": 1.12,
    "static packets": 1.21,
    "VXLAN packets": 1.22,
    "routed packets": 1.21,
    "unanswered packets": 1.42,
    "bridged packets, full": 1.1,
    "static packets, full": 1.23,
    "VXLAN packets, full": 1.22,
    "routed packets, full": 1.23,
    "unanswered packets, full": 1.51,
    # Beside QEMU's best options.
    "disk in directory": 1.04,
    "disk in Ceph": 1.11,
    # Seconds, beside the same starts by virsh.
    "VMs run again": 1.1,
}
# In a virtual machine, the ratios of one build vary by about this factor.
TOLERANCE = 2


def has_regressed(name: str, ratio: float, goal: float, tolerance: float = TOLERANCE) -> bool:
    """Also prints the verdict."""
    regressed = ratio > STORED[name] * tolerance
    verdict = "REGRESSION" if regressed else "no regression"
    print(f"{name}: {ratio:.3g}×; goal {goal}×: {'met' if ratio <= goal else 'missed'}; stored {STORED[name]}×: {verdict}")
    return regressed
