// member add, remove, update, promote, list.

import CLI
import CoveyClient
import EtcdToolSupport
import Primitives
import Protobuf

enum MemberCommands {
    static func add(_ invocation: CtlInvocation) async throws(ToolError) {
        let words = invocation.arguments
        guard let name = words.first else { throw .arguments("member name not provided") }
        guard words.count == 1 else {
            let urls = words.filter { $0.lowercased().hasPrefix("http") }.map { ", did you mean --peer-urls=\($0)" }
            throw .arguments("too many arguments" + urls.joined())
        }
        let urls = try peerURLs(invocation)
        let session = try await CtlSession(invocation)
        let request = MemberAddRequest(peerURLs: try checked(urls), isLearner: invocation.values.bool("learner"))
        let response = try await orFail { () async throws(ClientError) in
            try await session.client.cluster.memberAdd(request, session.options)
        }
        try await session.show(.memberAdd(name: name, response))
    }

    static func remove(_ invocation: CtlInvocation) async throws(ToolError) {
        let id = try memberID(invocation)
        let session = try await CtlSession(invocation)
        let response = try await orFail { () async throws(ClientError) in
            try await session.client.cluster.memberRemove(MemberRemoveRequest(id: id), session.options)
        }
        try await session.show(.memberRemove(id: id, response))
    }

    static func update(_ invocation: CtlInvocation) async throws(ToolError) {
        let id = try memberID(invocation)
        let urls = try peerURLs(invocation)
        let session = try await CtlSession(invocation)
        let request = MemberUpdateRequest(id: id, peerURLs: try checked(urls))
        let response = try await orFail { () async throws(ClientError) in
            try await session.client.cluster.memberUpdate(request, session.options)
        }
        try await session.show(.memberUpdate(id: id, response))
    }

    static func promote(_ invocation: CtlInvocation) async throws(ToolError) {
        let id = try memberID(invocation)
        let session = try await CtlSession(invocation)
        let response = try await orFail { () async throws(ClientError) in
            try await session.client.cluster.memberPromote(MemberPromoteRequest(id: id), session.options)
        }
        try await session.show(.memberPromote(id: id, response))
    }

    static func list(_ invocation: CtlInvocation) async throws(ToolError) {
        let isLinearizable: Bool
        switch invocation.values.text("consistency") {
        case "l": isLinearizable = true
        case "s": isLinearizable = false
        case let other: throw ToolError(.badFeature, "unknown consistency flag \(GoStrconv.quote(other))")
        }
        let session = try await CtlSession(invocation)
        let request = MemberListRequest(linearizable: isLinearizable)
        let response = try await orFail { () async throws(ClientError) in
            try await session.client.cluster.memberList(request, session.options)
        }
        try await session.show(.memberList(response))
    }

    private static func memberID(_ invocation: CtlInvocation) throws(ToolError) -> UInt64 {
        try NumberArguments.memberID(invocation.singleArgument("member ID is not provided"))
    }

    private static func peerURLs(_ invocation: CtlInvocation) throws(ToolError) -> [String] {
        let text = invocation.values.text("peer-urls")
        guard !text.isEmpty else { throw .arguments("member peer urls not provided") }
        return text.split(separator: ",", omittingEmptySubsequences: false).map(String.init)
    }

    /// Checks the URLs, but returns them as they were typed.
    private static func checked(_ urls: [String]) throws(ToolError) -> [String] {
        do { _ = try URLList.parse(urls) } catch { throw ToolError(.error, error.description) }
        return urls
    }
}
