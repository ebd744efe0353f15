import IO
import Inventory
import InventorySupport
import JSON
import Linux
import TestSupport
import Testing

@testable import Operations

/// `spec.hooks`: what hooks receive about each step, and what happens when one fails or hangs.
@Suite struct StepHookTests {
    private let base = temporaryDirectory("hooks")

    private let step = HookContext(operation: "restart-1", name: "restart kv1", number: 1, count: 2, failure: nil)

    private func console(_ hooks: String) throws -> TerminalConsole {
        let inventory = try inventory(threeHosts("hooks: {\(hooks)}"))
        return TerminalConsole(inventory, hooks: inventory.hooks, confirmation: .refuse)
    }

    private func script(_ text: String) throws -> String {
        let path = "\(base)/hook"
        try FileSystem.write(Array("#!/bin/sh\n\(text)\n".utf8), to: path, mode: 0o755)
        return path
    }

    @Test func `each hook receives the step as JSON`() async throws {
        let hook = try script("cat >> \(base)/inputs")
        let console = try console("beforeStep: [\(hook)], afterStep: [\(hook)], onFailure: [\(hook)]")
        try await console.runHook(.beforeStep, step)
        try await console.runHook(.afterStep, step)
        try await console.runHook(
            .onFailure, HookContext(operation: "restart-1", name: "restart kv2", number: 2, count: 2, failure: "no \"luck\""))
        let inputs = try FileSystem.read(base + "/inputs").split(separator: 0x0a).map { try JSONValue(parsing: Array($0)) }
        let words = inputs.map { one in
            [one["hook"], one["cluster"], one["operation"], one["step"]].map { $0?.string ?? "-" }
                + [one["number"], one["count"]].map { $0?.int64.map(String.init) ?? "-" } + [one["failure"]?.string ?? "-"]
        }
        #expect(
            words == [
                ["beforeStep", "main", "restart-1", "restart kv1", "1", "2", "-"],
                ["afterStep", "main", "restart-1", "restart kv1", "1", "2", "-"],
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
    func `a failing hook throws, and a hanging one is killed`(text: String, reason: String) async throws {
        let hook = try script(text)
        let console = try console("beforeStep: [\(hook)], timeout: 1s")
        let failure = await #expect(throws: OperationError.self) { try await console.runHook(.beforeStep, step) }
        #expect(failure?.text == "spec.hooks.beforeStep \(hook): \(reason)")
    }

    @Test func `a hook's background processes are not waited for`() async throws {
        try await console("beforeStep: ['sleep 10 & echo started'], shell: true, timeout: 2s").runHook(.beforeStep, step)
    }

    @Test func `a console without hooks runs none of the inventory's`() async throws {
        let inventory = try inventory(threeHosts("hooks: {beforeStep: [\(try script("touch \(base)/ran"))]}"))
        try await TerminalConsole(inventory, hooks: nil, confirmation: .refuse).runHook(.beforeStep, step)
        #expect(try !FileSystem.exists(base + "/ran"))
    }
}
