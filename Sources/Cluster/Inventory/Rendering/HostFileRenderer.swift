// Renders the files that one host needs for one cluster: the server's configuration, and the drop-ins for the shared units. It renders no
// secrets; certificates and keys are installed separately.

package struct RenderedFile: Sendable, Equatable {
    /// The absolute path on the host.
    package var path: String
    package var text: String

    package init(path: String, text: String) {
        self.path = path
        self.text = text
    }
}

package enum HostFileRenderer {
    package static func configurationDirectory(_ cluster: String) -> String { "/etc/covey/\(cluster)" }

    package static func directories(_ inventory: Inventory, admission: String? = nil) -> MemberPaths {
        MemberPaths(
            data: inventory.dataDirectory, wal: inventory.walDirectory,
            tls: configurationDirectory(inventory.name) + "/tls", admission: admission, ackWatermark: ackWatermarkFile(inventory.name),
            accessLog: accessLog(inventory.name))
    }

    /// The path of the access log, in the unit's LogsDirectory.
    package static func accessLog(_ cluster: String) -> String { "/var/log/covey/\(cluster)/access.log" }

    /// The ack watermark file. It is outside the data directory, so that restoring an old copy of the data does not roll it back.
    package static func ackWatermarkFile(_ cluster: String) -> String { "/var/lib/covey-watermarks/\(cluster)/watermark" }

    /// Renders all files of one host. `binary`: the symlink to the binary, on hosts with releases installed by Covey. `admission`: the
    /// file that lists the clients admitted during bootstrap. `own`: this host's local overrides.
    package static func all(
        _ inventory: Inventory, _ host: Inventory.Host, _ identity: MemberIdentity, binary: String? = nil, admission: String? = nil,
        hasRevocations: Bool = false, own: [LocalOverride] = [], names: EtcdFlagNaming = .experimental
    ) -> [RenderedFile] {
        var places = directories(inventory, admission: admission)
        if hasRevocations { places.revocations = configurationDirectory(inventory.name) }
        var settings = ServerSettings(inventory, host, identity, places, names: names)
        settings.localOverrides = own
        var files = [
            RenderedFile(
                path: configurationDirectory(inventory.name) + "/server.yaml",
                text: note(inventory) + settings.configurationFile),
            dropIn(inventory, binary: binary),
        ]
        if !ownDirectories(inventory).isEmpty {
            let lines = ownDirectories(inventory).map { "d \($0) 0700 covey covey -\n" }.joined()
            files.append(
                RenderedFile(path: "/etc/tmpfiles.d/covey-\(inventory.name).conf", text: note(inventory) + lines))
        }
        return files
    }

    private static func places(_ inventory: Inventory) -> [String] {
        [inventory.dataDirectory] + (inventory.walDirectory.map { [$0] } ?? [])
    }

    /// The default directory is the unit's StateDirectory. Any other must be created, and the unit needs permission to use it.
    private static func ownDirectories(_ inventory: Inventory) -> [String] {
        places(inventory).filter { $0 != "/var/lib/covey/\(inventory.name)" }
    }

    private static func note(_ inventory: Inventory) -> String {
        "# Rendered from the inventory of cluster \(inventory.name), digest \(inventory.digest.short). Changes here are lost.\n"
    }

    package static func dropIn(_ inventory: Inventory, binary: String?) -> RenderedFile {
        RenderedFile(
            path: "/etc/systemd/system/covey-server@\(inventory.name).service.d/50-inventory.conf",
            text: note(inventory) + dropInText(inventory, binary: binary))
    }

    private static func dropInText(_ inventory: Inventory, binary: String?) -> String {
        var out = "[Unit]\n"
        let places = places(inventory)
        // If the disk were not mounted, the member would begin with an empty directory on another disk.
        out += "RequiresMountsFor=\(places.joined(separator: " "))\n"
        out += "\n[Service]\n"
        let others = ownDirectories(inventory).map { $0 == inventory.walDirectory ? inventory.parentOfEtcdLog ?? $0 : $0 }
        if !others.isEmpty { out += "ReadWritePaths=\(others.joined(separator: " "))\n" }
        out += "MemoryMin=\(inventory.memoryMinBytes)\n"
        if let upstream = inventory.engine.binary {
            // The empty `ExecStart=` clears the unit's default command. etcd notifies systemd of readiness, but sends no watchdog pings.
            out += "ExecStart=\nExecStart=\(binary ?? upstream) --config-file=/etc/covey/%i/server.yaml\nWatchdogSec=0\n"
            // SIGHUP ends etcd, which needs no signal: it reads its certificates at each handshake.
            out += "ExecReload=\nExecReload=/bin/true\n"
        } else if let binary {
            out += "ExecStart=\nExecStart=\(binary) server --config-file=/etc/covey/%i/server.yaml\n"
        }
        if let most = inventory.memoryMaxBytes { out += "MemoryMax=\(most)\n" }
        return out + "LimitNOFILE=\(inventory.openFilesMax)\n"
    }
}
