// Stands in for the hosts of a cluster of `covey up`: it enrolls each, and keeps its agent running. An agent ends with this process, and a
// member with its agent.

import Glibc
import IO
import Inventory
import Linux
import Operations
import Rules

/// For the main thread only, because the kernel ends a child when the thread that started it ends.
final class LocalAgents {
    private var command: ClusterCommand
    private var processes: [String: SupervisedProcess] = [:]
    private var treeLock: ProcessTreeLock?
    private var lastProblem = ""

    private var events: ProgressLog { ProgressLog(command.inventory) }
    private static let second: UInt64 = 1_000_000_000

    init(_ command: ClusterCommand) { self.command = command }

    /// Waits for the agents and members of an earlier run, which may still be stopping, and checks that the ports are free.
    func prepare() throws {
        treeLock = try waitForProcesses()
        for host in command.inventory.hosts {
            let ports = [
                ("agent", host.address, host.instance.agentPort), ("client", host.address, host.clientPort),
                ("peer", host.address, host.peerPort), ("metrics", "127.0.0.1", host.metricsPort),
            ]
            for (kind, address, port) in ports {
                guard let reason = try Self.obstacle(address, port) else { continue }
                throw OperationError(
                    .refused,
                    text: "\(host.name) cannot listen on \(kind) port \(port) of \(address): \(reason). Is another local cluster "
                        + "running? Otherwise choose another address or port in \(command.file.path):\(host.place.line)")
            }
        }
    }

    private func waitForProcesses() throws -> ProcessTreeLock {
        let path = command.directory.root + "/processes.lock"
        var reporter = WaitReporter(since: Clock.monotonic())
        let lock = try ProcessTreeLock.acquire(path, timeout: 90 * Self.second) {
            if let line = reporter.line("agents or members are still stopping", at: Clock.monotonic()) { events.log(line) }
        }
        guard let lock else {
            throw OperationError(.locked, text: "processes that `covey up` started do not end; list them with: fuser -v \(path)")
        }
        return lock
    }

    private static func obstacle(_ address: String, _ port: Int) throws -> String? {
        guard let place = try SocketAddress.resolve(host: address, port: String(port), passive: true).first else {
            return "unknown address"
        }
        do throws(SystemError) { close(try Socket.listen(place)) } catch { return error.reason }
        return nil
    }

    /// Enrolls the hosts that are new, and starts the agents that do not run.
    func start() throws {
        let hosts = command.inventory.hosts
        let hostFile = "/etc/covey/agent\(command.inventory.instance.suffix)/host.json"
        let new = try hosts.filter { try !FileSystem.exists(command.directory.localHost($0.name) + hostFile) }
        if !new.isEmpty { try command.enroll(new.map(\.name)) }
        for host in hosts {
            let root = command.directory.localHost(host.name)
            if let process = processes[host.name] {
                guard let exit = process.exit() else { continue }
                events.log(host.name, "its agent ended with \(exit); see \(root).log")
            }
            LogTail.rotate(root + ".log", atBytes: 16 << 20)
            let options = ["--supervisor=processes", "--status-page=off", "--inventory=off", "--root=\(root)", "--parent=\(getpid())"]
            let process = try SupervisedProcess.start(
                FileSystem.linkTarget("/proc/self/exe"), ["covey", "agent"] + host.instance.arguments + options, log: root + ".log")
            processes[host.name] = process
            events.log(host.name, "started its agent (pid \(process.id))")
        }
    }

    func waitUntilListening() throws {
        let end = Clock.monotonic() + 60 * Self.second
        for host in command.inventory.hosts {
            while !host.hasAgent() {
                guard processes[host.name]?.exit() == nil, Clock.monotonic() < end else {
                    processes[host.name] = nil
                    throw OperationError(
                        text: "the agent on \(host.name) does not start; see \(command.directory.localHost(host.name)).log")
                }
                usleep(20_000)
            }
        }
    }

    /// Follows the inventory file, so that a host that is added to it comes to life.
    func supervise(on loop: EventLoop) {
        loop.schedule(after: Self.second) { [self] in
            var problem = ""
            do { command = try command.reloaded() } catch { problem = OperationError(error).text }
            do { try start() } catch { problem = OperationError(error).text }
            if !problem.isEmpty, problem != lastProblem { events.log("! \(problem)") }
            lastProblem = problem
            supervise(on: loop)
        }
    }

    /// Returns when the members have ended too.
    func stop() {
        for process in processes.values { process.send(SIGTERM) }
        let end = Clock.monotonic() + 20 * Self.second
        while !processes.isEmpty, Clock.monotonic() < end {
            processes = processes.filter { $0.value.exit() == nil }
            usleep(10_000)
        }
        for process in processes.values { process.send(SIGKILL) }
        treeLock = nil
        do { _ = try waitForProcesses() } catch { events.log("! \(OperationError(error).text)") }
    }
}
