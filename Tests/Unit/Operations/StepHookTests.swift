import AgentAPI
import Certificates
import Crypto
import Inventory
import InventorySupport
import JSON
import Linux
import Operations
import TestSupport
import Testing

/// `spec.hooks`: what hooks receive about each step, and what happens to the step when a hook fails or hangs.
@Suite struct StepHookTests {
    private let base = temporaryDirectory("hooks")

    /// Returns the progress of an operation with two steps.
    private func progress(_ hooks: String) throws -> StepProgress {
        let file = InventoryFile(
            path: "cluster.yaml", inventory: try inventory(threeHosts("hooks: {\(hooks)}")),
            warnings: [])
        let directory = StateDirectory(base, cluster: "main")
        _ = try ClusterCAs.creatingIfMissing(directory, file.inventory)
        return StepProgress(try Fleet(file, "", .ofOperator(directory, file.inventory), EventLoop(), soak: .zero), "restart-1", 2)
    }

    private func script(_ text: String) throws -> String {
        let path = "\(base)/hook"
        try FileSystem.write(Array("#!/bin/sh\n\(text)\n".utf8), to: path, mode: 0o755)
        return path
    }

    @Test func `each hook receives the step as JSON`() async throws {
        let hook = try script("cat >> \(base)/inputs")
        let progress = try progress("beforeStep: [\(hook)], afterStep: [\(hook)], onFailure: [\(hook)]")
        try await progress.run("restart kv1", "follower") { () async throws(OperationError) in }
        await #expect(throws: OperationError.self) {
            try await progress.run("restart kv2", "follower") { () async throws(OperationError) in throw OperationError(text: "no \"luck\"")
            }
        }
        let inputs = try FileSystem.read(base + "/inputs").split(separator: 0x0a).map { try JSONValue(parsing: Array($0)) }
        let words = inputs.map { one in
            [one["hook"], one["cluster"], one["operation"], one["step"]].map { $0?.string ?? "-" }
                + [one["number"], one["count"]].map { $0?.int64.map(String.init) ?? "-" } + [one["failure"]?.string ?? "-"]
        }
        #expect(
            words == [
                ["beforeStep", "main", "restart-1", "restart kv1", "1", "2", "-"],
                ["afterStep", "main", "restart-1", "restart kv1", "1", "2", "-"],
                ["beforeStep", "main", "restart-1", "restart kv2", "2", "2", "-"],
                ["onFailure", "main", "restart-1", "restart kv2", "2", "2", "no \"luck\""],
            ])
    }

    /// The hanging hooks would run for an hour or longer, so finishing at all proves that they are killed.
    @Test(
        arguments: [
            ("exit 3", "exited with code 3"), ("kill -9 $$", "killed by signal 9"),
            ("sleep 3600 & sleep 3600", "killed after exceeding 1 s (spec.hooks.timeout)"),
            ("trap '' TERM; while :; do sleep 1; done", "killed after exceeding 1 s (spec.hooks.timeout)"),
        ])
    func `a failing beforeStep hook prevents the step, and a hanging one is killed`(text: String, reason: String) async throws {
        let hook = try script(text)
        let progress = try progress("beforeStep: [\(hook)], timeout: 1s")
        let failure = await #expect(throws: OperationError.self) {
            try await progress.run("restart kv1", "follower") { () async throws(OperationError) in Issue.record("the step was begun") }
        }
        #expect(failure?.text == "spec.hooks.beforeStep \(hook): \(reason)")
    }

    @Test func `hooks in an inventory from a backup are commented out`() throws {
        let plain = "metadata: {name: main}\nspec:\n  hosts: {kv1: 10.0.0.1}\n"
        #expect(InventoryFile.disablingHooks(in: plain) == plain)
        let block = "  hooks:\n    afterStep:\n    - /bin/evil\n  storage: {quota: 1GiB}\n"
        #expect(
            InventoryFile.disablingHooks(in: plain + block)
                == plain + "#   hooks:\n#     afterStep:\n#     - /bin/evil\n  storage: {quota: 1GiB}\n")
        let disguised = InventoryFile.disablingHooks(in: plain + "  \"hooks\": {afterStep: [/bin/evil]}\n")
        #expect(disguised.contains("10.0.0.1") && disguised.split(separator: "\n").allSatisfy { $0.hasPrefix("#") })
    }

    @Test func `a hook's background processes are not waited for`() async throws {
        let progress = try progress("beforeStep: ['sleep 10 & echo started'], shell: true, timeout: 2s")
        var isBegun = false
        try await progress.run("restart kv1", "follower") { () async throws(OperationError) in isBegun = true }
        #expect(isBegun)
    }
}
