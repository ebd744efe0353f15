// A member whose store is damaged. It does not serve until another member has repaired it.

import Linux

enum StoreDamageCheck: HostHealthCheck {
    static func evaluate(_ member: HealthCheckContext, _ machine: Machine) throws(SystemError) -> HealthFinding? {
        // The server writes the file when it finds damage, and removes it when the store is whole again.
        let file = member.data + "/member/damaged"
        guard let note = try machine.disk.readIfExists(file) else { return nil }
        let what = String(decoding: note.prefix { $0 != 0x0a }, as: UTF8.self)
        return HealthFinding(
            problem: .damagedData, evidence: "on-disk corruption in \(what)")
    }
}
