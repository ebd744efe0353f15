// A temporary copy of the server's unit that runs `true`. It has the same user, sandbox, dependencies and drop-ins, so it shows whether
// systemd could start the server here, before another member is removed for it (ADR 54).

import Glibc
import Inventory
import Linux
import Systemd

struct TrialUnit {
    /// Well below the agent's watchdog interval, and the time that its callers wait.
    private static let timeMax: UInt64 = 20_000_000_000

    /// Takes away what needs the member's files, and what reacts to a server that runs. systemd still creates the empty directories.
    private static let overrides = """
        [Unit]
        Description=Trial start of the server of cluster %i
        AssertPathExists=
        [Service]
        Type=oneshot
        RemainAfterExit=yes
        Restart=no
        WatchdogSec=0
        ReadWritePaths=
        ExecStart=
        ExecStart=/bin/true
        ExecStartPost=
        ExecStop=
        ExecStopPost=

        """

    let cluster: String

    private var name: String { "covey-trial@\(cluster).service" }
    private var path: String { "/run/systemd/system/\(name)" }

    /// Returns why the unit has not started.
    func run() throws -> String? {
        let bus = try SystemdDBusClient()
        // An agent may have been killed during a trial.
        try remove(bus)
        try FileSystem.write(Array(text().utf8), to: path, mode: 0o644)
        let result = Result { try start(bus) }
        try remove(bus)
        return try result.get()
    }

    private func text() throws(SystemError) -> String {
        var dropIns: [String: String] = [:]
        for unit in ["covey-server@", "covey-server@\(cluster)"] {
            let directory = "/etc/systemd/system/\(unit).service.d"
            for name in try FileSystem.namesIfExists(in: directory) where name.hasSuffix(".conf") {
                dropIns[name] = String(decoding: try FileSystem.read("\(directory)/\(name)"), as: UTF8.self)
            }
        }
        return ([UnitFiles.server] + dropIns.sorted { $0.key < $1.key }.map(\.value) + [Self.overrides]).joined(separator: "\n")
    }

    private func start(_ bus: SystemdDBusClient) throws(DBusError) -> String? {
        let earlier = JournalReader.lastMessage(of: name)
        try bus.start(name)
        let end = Clock.monotonic() + Self.timeMax
        while true {
            // Read first, because a job ends only after its unit has changed its state.
            let ahead = try bus.jobsAhead(of: name)
            switch try bus.activeState(name) {
            case "active": return nil
            case "failed": return cause(after: earlier)
            case "inactive" where ahead == nil: return "systemd has skipped it, because a dependency or a condition has failed"
            case _ where Clock.monotonic() < end: usleep(50_000)
            default:
                guard let ahead else { return "it is still starting after \(Self.timeMax / 1_000_000_000) s" }
                return "it is queued, while systemd waits for \(ahead.joined(separator: ", "))"
            }
        }
    }

    /// The journal may get the message after the unit has failed.
    private func cause(after earlier: String) -> String {
        let end = Clock.monotonic() + 2_000_000_000
        while Clock.monotonic() < end, JournalReader.lastMessage(of: name) == earlier { usleep(50_000) }
        let message = JournalReader.lastMessage(of: name)
        return message.isEmpty ? "see the journal of \(name)" : message
    }

    private func remove(_ bus: SystemdDBusClient) throws {
        guard try FileSystem.entryExists(path) else { return }
        try bus.stopAndResetFailed(name)
        try FileSystem.remove(path)
    }
}
