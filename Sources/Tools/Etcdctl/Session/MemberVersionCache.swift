// Decides which release's output to emulate if the user has not chosen one: that of the member that serves the request. The member's
// version is requested at most once, and only if the output differs between releases.

import Compatibility
import CoveyClient
import EtcdToolSupport
import Primitives
import Protobuf

actor MemberVersionCache {
    private let client: Client
    private(set) var known: CompatibilityVersion?

    init(_ client: Client, chosen: CompatibilityVersion?) {
        self.client = client
        known = chosen
    }

    /// A member that does not report its version counts as 3.5, whose output all scripts understand.
    func version(_ options: CallOptions) async -> CompatibilityVersion {
        if let known { return known }
        // An error can be ignored here, because the command's own request to the same member will report it.
        let status = try? await client.maintenance.status(StatusRequest(), options)
        let level = EmulatedRelease.version(of: status.map { [$0.version] } ?? [])
        known = level
        return level
    }
}

extension CtlSession {
    /// The output conventions for `reply`, based on the version of the member that sent it.
    func conventions(of reply: CommandOutput) async -> ReleaseOutputConventions {
        if let level = invocation.release.version { return .of(level) }
        switch reply {
        case .endpointStatus(let statuses): return .of(EmulatedRelease.version(of: statuses.map(\.status.version)))
        case .endpointHealth(let checks):
            guard style.format == .table, let alive = checks.first(where: \.isHealthy) else { return .of(.standard) }
            return .of(await member.version(options(to: alive.endpoint)))
        case .endpointHashKV(let hashes):
            guard let first = hashes.first else { return .of(.standard) }
            return .of(await member.version(options(to: first.endpoint)))
        default: return reply.dependsOnRelease(style) ? await conventions(options) : .of(.standard)
        }
    }

    func conventions(_ options: CallOptions) async -> ReleaseOutputConventions { .of(await member.version(options)) }
}

extension CommandOutput {
    fileprivate func dependsOnRelease(_ style: OutputStyle) -> Bool {
        switch (self, style.format) {
        case (_, .fields), (.memberList, .table), (.watch, .json), (.alarms, .simple): true
        case (.memberAdd(_, let response), .simple): response.member?.isLearner ?? false
        case (.memberAdd, .json), (.memberRemove, .json), (.memberUpdate, .json), (.memberPromote, .json), (.memberList, .json): style.hex
        default: false
        }
    }
}
