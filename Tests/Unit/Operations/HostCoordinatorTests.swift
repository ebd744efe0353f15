// A host lets another host's agent do only what the inventory file on this very host asks for.

import Crypto
import GRPC
import Glibc
import Inventory
import InventorySupport
import Linux
import Protobuf
import TestSupport
import Testing

@testable import Agent
@testable import CoveyCLI
@testable import Host
@testable import Operations
@testable import Planner

@Suite struct HostCoordinatorTests {
    private static func text(_ generation: Int, _ quota: String = "1GiB", hosts: Int = 3) -> String {
        var text = "metadata: {name: main, generation: \(generation)}\nspec:\n  storage: {quota: \(quota)}\n  hosts:\n"
        for number in 1...hosts { text += "    kv\(number): 10.0.0.\(number)\n" }
        return text
    }

    private let directory = temporaryDirectory("coordinator")
    private let backend = RecordingBackend()
    private let hostState: HostState

    init() throws {
        hostState = HostState(
            AgentPaths(root: directory), HostRecord(name: "kv1", address: "10.0.0.1", port: 2378), backend)
        hostState.hostInventory = InventoryWatcher(path: directory + "/inventory.yaml")
    }

    private func place(_ text: String, mode: UInt32 = 0o644) throws {
        try FileSystem.write(Array(text.utf8), to: directory + "/inventory.yaml", mode: mode)
    }

    private func inventory(_ text: String) throws -> Inventory { try InventoryFile.parse(Array(text.utf8), "test").inventory }

    private func claim(
        _ text: String, _ id: String = "a", epoch: UInt64 = 1, by caller: String = "agent:kv2", owner: String? = nil,
        kind: String = ReconcileOperationNames.kind, arguments: [String] = [], takeOver: Bool = false
    ) throws -> AgentPB.AcquireLockResponse {
        let operation = AgentPB.Operation(
            id: id, kind: kind, arguments: arguments, owner: owner ?? caller, epoch: epoch, inventory: text)
        return try hostState.acquireLock(
            AgentPB.AcquireLockRequest(cluster: "main", operation: operation, takeOver: takeOver), by: caller)
    }

    private func header(_ id: String = "a", _ epoch: UInt64 = 1) -> AgentPB.StepHeader {
        AgentPB.StepHeader(cluster: "main", operation: id, epoch: epoch)
    }

    private func write(_ ledger: Ledger?, by caller: String = "agent:kv2") throws -> AgentPB.StepResponse {
        try hostState.writeLedger(
            AgentPB.WriteLedgerRequest(header: header(), ledger: ledger?.json.text() ?? ""), by: caller)
    }

    private func render(_ text: String, by caller: String = "agent:kv2") throws -> AgentPB.StepResponse {
        try hostState.render(AgentPB.RenderRequest(header: header(), inventory: text, host: "kv1"), by: caller)
    }

    private func control(_ actions: [AgentPB.ControlRequest.Action], by caller: String = "agent:kv2") throws -> AgentPB.StepResponse {
        try hostState.control(AgentPB.ControlRequest(header: header(), actions: actions), by: caller)
    }

    /// Returns nil if the step was allowed.
    private func refusal(_ body: () throws -> some Any) -> GRPCCode? {
        do {
            _ = try body()
            return nil
        } catch { return (error as? GRPCStatus)?.code }
    }

    private func active(_ text: String) throws -> Ledger {
        var ledger = Ledger.pending(try inventory(text), token: "main-1")
        ledger.state = .active
        for index in ledger.members.indices { ledger.members[index].wasStarted = true }
        return ledger
    }

    @Test func `an agent may lock this host only with the inventory that is on it`() throws {
        let text = Self.text(1)
        #expect(refusal { try claim(text) } == .permissionDenied, "there is no file")
        try place(text, mode: 0o666)
        #expect(refusal { try claim(text) } == .permissionDenied, "anybody could have written it")
        try place(text)
        #expect(refusal { try claim(Self.text(1, "2GiB")) } == .permissionDenied, "another digest")
        #expect(refusal { try claim(Self.text(2)) } == .permissionDenied, "another generation")
        #expect(refusal { try claim(text, by: "agent:kv9") } == .permissionDenied, "no host of it")
        #expect(refusal { try claim(text, owner: "agent:kv3") } == .permissionDenied, "in another's name")
        #expect(refusal { try claim(text, kind: "apply") } == .permissionDenied)
        #expect(refusal { try claim(text, arguments: ["--override=DISK"]) } == .permissionDenied, "nothing is overridden")
        #expect(try claim("# the same\n" + text).isGranted, "texts may differ")
    }

    @Test func `a step is refused once the local inventory has changed`() throws {
        let text = Self.text(1)
        try place(text)
        #expect(try claim(text).isGranted)
        let pending = Ledger.pending(try inventory(text), token: "main-1")
        #expect(try write(pending).isChanged)
        try place(Self.text(2, "2GiB"))
        #expect(refusal { try render(text) } == .permissionDenied)
        #expect(refusal { try control([.start]) } == .permissionDenied)
        #expect(refusal { try write(pending) } == .permissionDenied)
        try place(text)
        #expect(refusal { try render(Self.text(1, "2GiB")) } == .permissionDenied, "nor is another one written")
        #expect(try render(text).isChanged)
        #expect(refusal { try render(text, by: "agent:kv3") } == .permissionDenied, "it is kv2's operation")
    }

    @Test func `an agent cannot remove members, quarantine data or stop servers`() throws {
        let text = Self.text(1)
        try place(text)
        #expect(try claim(text).isGranted)
        var ledger = try active(text)
        #expect(try write(ledger).isChanged)
        #expect(refusal { try write(nil) } == .permissionDenied)
        let third = ledger.members.removeLast()
        ledger.generation += 1
        #expect(refusal { try write(ledger) } == .permissionDenied)
        ledger.members += [third, Ledger.Member(name: "kv7", peerURL: "https://10.0.0.7:2380")]
        #expect(refusal { try write(ledger) } == .permissionDenied, "kv7 is not in the file")
        for action in [AgentPB.ControlRequest.Action.stop, .disable, .mask, .pause, .resume] {
            #expect(refusal { try control([action]) } == .permissionDenied)
        }
        #expect(backend.calls.isEmpty)
        #expect(try control([.unmask, .enable]).isChanged && backend.calls == ["unmask", "enable"])
        ledger.members.removeLast()
        ledger.members.removeFirst()
        #expect(try write(ledger, by: "operator").isChanged, "an operator may")
        #expect(refusal { try control([.unmask]) } == .permissionDenied, "this host is no member any more")
    }

    @Test func `agents cannot create a ledger where one was discarded`() throws {
        let text = Self.text(1)
        try place(text)
        let operation = AgentPB.Operation(id: "a", kind: "apply", owner: "root@x", epoch: 1, inventory: text)
        #expect(try hostState.acquireLock(AgentPB.AcquireLockRequest(cluster: "main", operation: operation), by: "operator").isGranted)
        let ledger = Ledger.pending(try inventory(text), token: "main-1")
        #expect(refusal { try write(ledger) } == .permissionDenied, "it is the operator's operation")
        #expect(try write(ledger, by: "operator").isChanged)
        #expect(try write(nil, by: "operator").isChanged)
        #expect(try claim(text, "b", epoch: 2).heldBy?.id == "a")
        #expect(try claim(text, "a", epoch: 2, takeOver: true).heldBy?.id == "a", "nor does an agent take it over")
        _ = try hostState.releaseLock(AgentPB.ReleaseLockRequest(header: header(), state: "done"), by: "operator")
        #expect(try claim(text, "a", epoch: 2).isGranted)
        let request = AgentPB.WriteLedgerRequest(header: header("a", 2), ledger: ledger.json.text())
        #expect(refusal { try hostState.writeLedger(request, by: "agent:kv2") } == .permissionDenied)
    }

    @Test func `an agent that takes over an operation fences the previous one`() throws {
        let text = Self.text(1)
        try place(text)
        #expect(try claim(text).isGranted)
        #expect(try !claim(text, "b", epoch: 2, by: "agent:kv3").isGranted, "not without saying so")
        #expect(try !claim(text, "b", epoch: 1, by: "agent:kv3", takeOver: true).isGranted, "not with the same epoch")
        #expect(try claim(text, "b", epoch: 2, by: "agent:kv3", takeOver: true).isGranted)
        #expect(refusal { try control([.start]) } == .aborted)
        #expect(
            refusal { try hostState.releaseLock(AgentPB.ReleaseLockRequest(header: header(), state: "done"), by: "agent:kv2") } == .aborted)
        let end = AgentPB.ReleaseLockRequest(header: header("b", 2), state: "done")
        #expect(refusal { try hostState.releaseLock(end, by: "agent:kv2") } == .permissionDenied)
        #expect(try hostState.releaseLock(end, by: "agent:kv3").isChanged)
    }

    @Test func `a running server needs a restart only when its settings have changed`() throws {
        let (text, more, larger) = (Self.text(1), Self.text(1, hosts: 5), Self.text(2, "2GiB", hosts: 5))
        try place(text)
        #expect(try claim(text).isGranted)
        #expect(try write(try active(text)).isChanged)
        backend.process = 77
        #expect(try render(text).isChanged)
        func needs() throws -> Bool { try hostState.observe("main").needsRestart }
        #expect(try !needs(), "it was rendered before it was started")
        #expect(try control([.restart]).isChanged == false && backend.calls.isEmpty, "there is nothing to restart it for")
        _ = try hostState.releaseLock(AgentPB.ReleaseLockRequest(header: header(), state: "done"), by: "agent:kv2")

        func apply(_ text: String, _ epoch: UInt64, _ ledger: Ledger) throws {
            try place(text)
            #expect(try claim(text, epoch: epoch).isGranted)
            let header = header("a", epoch)
            _ = try hostState.writeLedger(
                AgentPB.WriteLedgerRequest(header: header, ledger: ledger.json.text()), by: "agent:kv2")
            let request = AgentPB.RenderRequest(header: header, inventory: text, host: "kv1")
            #expect(try hostState.render(request, by: "agent:kv2").isChanged)
            _ = try hostState.releaseLock(AgentPB.ReleaseLockRequest(header: header, state: "done"), by: "agent:kv2")
        }
        var ledger = try active(more)
        ledger.generation = 2
        try apply(more, 2, ledger)
        #expect(try !needs(), "who is a member a running server knows itself")
        ledger.generation = 3
        try apply(larger, 3, ledger)
        #expect(try needs())
        backend.process = 0
        #expect(try !needs(), "what is started now reads what is there")
        backend.process = 78
        #expect(try !needs())
    }

    @Test func `operators may run any step, agents only steps of their own operation with an unchanged inventory`() throws {
        let text = Self.text(1)
        try place(text)
        #expect(refusal { try hostState.mayStep(header(), by: "agent:kv2") } == .failedPrecondition, "nothing was claimed")
        #expect(try claim(text).isGranted)
        #expect(refusal { try hostState.mayStep(header(), by: "agent:kv2") } == nil)
        #expect(refusal { try hostState.mayStep(header(), by: "operator") } == nil)
        #expect(refusal { try hostState.mayStep(header(), by: "agent:kv3") } == .permissionDenied)
        #expect(refusal { try hostState.mayStep(nil, by: "agent:kv2") } == .invalidArgument)
        #expect(refusal { try hostState.mayStep(header("b"), by: "agent:kv2") } == .aborted, "another operation")
        #expect(refusal { try hostState.mayStep(header("a", 0), by: "agent:kv2") } == .aborted, "an epoch that is over")
        try place(Self.text(2))
        #expect(refusal { try hostState.mayStep(header(), by: "agent:kv2") } == .permissionDenied)
        try place(text)
        _ = try hostState.releaseLock(AgentPB.ReleaseLockRequest(header: header(), state: "done"), by: "agent:kv2")
        #expect(refusal { try hostState.mayStep(header(), by: "agent:kv2") } == .aborted)
        #expect(try FileSystem.exists(hostState.directories.audit("main")), "refusals are in the audit log")
    }

    @Test func `an agent cannot install an uploaded binary`() throws {
        try place(Self.text(1))
        #expect(try claim(Self.text(1)).isGranted)
        let request = AgentPB.InstallReleaseRequest(header: header(), sha256: String(repeating: "a", count: 64))
        #expect(refusal { try hostState.installRelease(request, by: "agent:kv2") } == .permissionDenied)
        #expect(refusal { try hostState.installRelease(request) } == .failedPrecondition, "an operator may, once it was sent")
    }

    /// Installs a binary that reports its version. Each call uses a new path with the same content.
    private func package(_ version: String) throws -> InstalledRelease {
        let path = "\(directory)/package-\(version)"
        try FileSystem.write(Array("#!/bin/sh\necho 'covey \(version) (etcd API 3.6.0)'\n".utf8), to: path, mode: 0o755)
        return try hostState.releases.install(package: path, now: 1) { _ in }
    }

    @Test func `agents may activate only the packaged binary, operators any installed release, and a restart is then needed`() throws {
        let text = Self.text(1)
        try place(text)
        #expect(try claim(text).isGranted)
        let (old, new) = (try package("1.2.3"), try package("1.2.4"))
        hostState.packagedBinary = "\(directory)/package-1.2.4"
        func activate(_ release: String, by caller: String = "agent:kv2") throws -> AgentPB.StepResponse {
            try hostState.activateRelease(AgentPB.ActivateReleaseRequest(header: header(), release: release), by: caller)
        }
        var unit = AgentPB.UnitState(active: "active", mainProcess: getpid())
        #expect(!hostState.cluster("main").memberRelease.needsRestartForRelease(unit), "neither is in a slot")
        #expect(refusal { try activate(old.name) } == .permissionDenied, "not the package's")
        #expect(refusal { try activate("nowhere") } == .permissionDenied)
        #expect(refusal { try activate("") } == .permissionDenied, "nor back to what is in no slot")
        #expect(hostState.cluster("main").memberRelease.activeRelease() == nil)
        #expect(try activate(new.name).isChanged && hostState.cluster("main").memberRelease.activeRelease() == new.name)
        #expect(hostState.cluster("main").memberRelease.needsRestartForRelease(unit), "what runs is not what is started next")
        unit.mainProcess = 0
        #expect(!hostState.cluster("main").memberRelease.needsRestartForRelease(unit), "what is started now runs it")
        #expect(try !activate(new.name).isChanged)
        #expect(try activate(old.name, by: "operator").isChanged)
        #expect(refusal { try activate("nowhere", by: "operator") } == .failedPrecondition)
        #expect(hostState.linkTarget(hostState.directories.previousBinaryLink("main")) == hostState.releases.path(new))
    }

    @Test func `an agent activates system etcd or an uploaded binary only if the inventory specifies it`() throws {
        let installed = Self.text(1) + "  server: {engine: etcd}\n"
        try place(installed)
        #expect(try claim(installed).isGranted)
        let release = try package("1.2.3")
        func activate(_ release: String, _ epoch: UInt64 = 1) throws -> AgentPB.StepResponse {
            try hostState.activateRelease(AgentPB.ActivateReleaseRequest(header: header("a", epoch), release: release), by: "agent:kv2")
        }
        #expect(refusal { try activate(release.name) } == .permissionDenied)
        #expect(try !activate("").isChanged)
        _ = try hostState.releaseLock(AgentPB.ReleaseLockRequest(header: header(), state: "done"), by: "agent:kv2")
        let named = Self.text(2) + "  server: {artifact: {file: /srv/covey, allowUnsigned: true}}\n"
        try place(named)
        #expect(try claim(named, epoch: 2).isGranted)
        #expect(refusal { try activate(release.name, 2) } == .permissionDenied, "the package's was not sent")
        #expect(refusal { try activate("", 2) } == .permissionDenied)
    }

    @Test func `the inventory is reloaded when it changes, and errors include their location`() throws {
        var file = InventoryWatcher(path: directory + "/inventory.yaml")
        var isAnother = file.reloadIfChanged()
        #expect(!isAnother && file.content == nil)
        try place(Self.text(1))
        isAnother = file.reloadIfChanged()
        #expect(isAnother && file.content?.generation == 1)
        isAnother = file.reloadIfChanged()
        #expect(!isAnother, "nothing has changed")
        try place(Self.text(1).replacing("quota", with: "quotas"))
        isAnother = file.reloadIfChanged()
        guard case .broken(let lines) = file.state, isAnother else {
            Issue.record("it is broken")
            return
        }
        #expect(lines.count == 1 && lines[0].hasPrefix(directory + "/inventory.yaml:3:13: error:"), "\(lines)")
        unlink(directory + "/inventory.yaml")
        isAnother = file.reloadIfChanged()
        #expect(isAnother && file.content == nil)
    }
}
