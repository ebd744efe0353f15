// Formats drift between a host and the inventory for status output.

import AgentProtocol
import Protobuf

extension AgentPB.HostDifference {
    package var settingNames: [String] {
        var names: [String] = []
        for line in lines {
            let name = String(line.dropFirst(2).prefix { $0 != ":" && $0 != "=" })
            if !names.contains(name) { names.append(name) }
        }
        return names
    }

    /// The difference on one line. For a file it names the settings that differ, without their values.
    package var sentence: String {
        guard !lines.isEmpty else { return what }
        let names = settingNames
        let rest = names.count > 4 ? " and \(names.count - 4) more" : ""
        return "\(what) differs in: \(names.prefix(4).joined(separator: ", "))\(rest)"
    }
}
