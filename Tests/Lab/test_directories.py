"""The data directory is a mount point, and the write-ahead log is on another disk."""

from drills.suites import DISKS, runs_on

DATA, LOG_DISK = "/mnt/data", "/mnt/log"


@runs_on(DISKS)
def test_operations_work_with_custom_directories(testbed):
    fleet = testbed.cluster
    h1, h2, h3, h4 = fleet.all_hosts
    for host in fleet.all_hosts:
        for disk in (DATA, LOG_DISK):
            host.run(["sh", "-ec", f"mkdir {disk}; mount -t tmpfs -o size=600m,mode=755 disk {disk}; mkdir -m 700 {disk}/lost+found"])
    usual = fleet.storage

    def configure(data, log):
        fleet.storage = f"{usual}, dataDir: {data}, walDir: {log}"
        fleet.write_inventory()

    def read():
        return fleet.operate("ctl", "--command-timeout=30s", "get", "key", "--print-value-only").strip()

    configure("/mnt", LOG_DISK + "/wal")
    fleet.enroll_remaining()
    assert "/mnt contains other files" in fleet.operate("apply", status=3)
    configure(DATA, LOG_DISK)
    assert "is a mount point" in fleet.operate("apply", status=4)
    fleet.operate("op", "abort", "--yes")
    configure(DATA, LOG_DISK + "/wal")
    fleet.bootstrap()

    fleet.operate("ctl", "--command-timeout=30s", "put", "key", "saved")
    fleet.operate("ctl", f"--endpoints=https://{h1.address}:2379", "snapshot", "save", "saved.db")
    fleet.operate("ctl", "--command-timeout=30s", "put", "key", "later")
    fleet.operate("member", "rebuild", h2.name, "--yes")
    fleet.operate("member", "replace", h3.name, h4.name, "--yes")
    fleet.hosts = [h1, h2, h4]
    fleet.operate("restore", "saved.db", "--yes")
    assert read() == "saved"
    entry = h3.text("ls", DATA + "/quarantine")
    fleet.operate("quarantine", "restore", h3.name, entry, "--yes")
    assert read() == "later"
    fleet.wait_status_healthy()
    assert [host.text("ls", "/mnt").split() for host in fleet.all_hosts] == [["data", "log"]] * 4
