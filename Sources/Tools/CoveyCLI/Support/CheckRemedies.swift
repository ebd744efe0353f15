// The remedies for the checks that agents run. They are chosen by the check's name, because no host may tell the operator what to run.

import Advice
import IO
import Inventory
import Rules

struct CheckRemedies {
    let file: InventoryFile
    private var inventory: Inventory { file.inventory }

    /// Empty for an unknown check.
    func remedy(for check: String, on host: String) -> String {
        if let remedy = HealthProblem(rawValue: check)?.remedy(on: host, of: inventory.name) { return remedy.command(file: file.path) }
        let data = inventory.dataDirectory
        return switch check {
        case "clock.synchronized": "run an NTP service (systemd-timesyncd, chrony)"
        case "os.swap": "swapping slows members down; disable swap"
        case "disk.space": "free some space or use another disk"
        case "disk.filesystem": "use a local file system for the data: ext4 or xfs"
        case "disk.writable": "make that file system writable, or choose another spec.storage.dataDir"
        case "disk.fdatasync": "use a faster or dedicated disk"
        case "data.empty" where inventory.hasAdoptedUnits: "do not touch the data; finish the adoption: \(Remedy.adopt)"
        case "data.empty":
            "if it belongs to this cluster, \(Remedy.apply) adds the record; if no server uses it and it is not needed: "
                + "mv \(data) \(data).old"
        case "data.link": "remove the link, and mount the disk there or set spec.storage.dataDir to the link's target"
        case "data.access": "let the user covey enter that directory with an ACL, or all users with chmod a+x"
        case "peers.source": "never boot a clone of a member's machine where it can reach this host"
        case "data.sandbox": "replace the link with a bind mount, or use a path below /var/lib, /srv or /mnt"
        case "unit.start":
            "on \(host), see systemctl list-jobs, the drop-ins of the server, and journalctl -u covey-trial@\(inventory.name)"
        case "releases.exec": "server binaries are run from there: mount -o remount,exec that file system, and correct /etc/fstab"
        case "listen.address": "correct it in \(file.path), or if the host is behind NAT, set spec.network.listen: 0.0.0.0"
        case "data.package": AdoptionDraft.purgeAdvice
        case "server.settings": "correct that on \(host)"
        case "systemd.bus": "the agent must reach systemd over the system bus"
        case "engine.binary": "apt install etcd-server, or set spec.server.binary to another binary"
        case "member.libraries": Remedy.restart(host: host).command(file: file.path)
        case _ where check.hasPrefix("port."): "find the process that uses the port: ss -ltnp"
        case _ where check.hasPrefix("backup."): "\(Remedy.backUpNow); on \(host): journalctl -u \(file.inventory.instance.unit)"
        default: ""
        }
    }
}
