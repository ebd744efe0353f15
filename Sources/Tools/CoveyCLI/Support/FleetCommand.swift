// The frame of every command that works on an inventory's hosts: it reads the inventory, loads the operator's identity, and runs
// the loop until there is a result.

import AgentAPI
import CLI
import Certificates
import Inventory
import Linux
import Operations
import Planner

struct FleetCommand: Sendable {
    let name: String
    /// The arguments without the inventory.
    let words: [String]
    let values: OptionValues
    let file: InventoryFile
    let startedAt = Clock.monotonic()

    var inventory: Inventory { file.inventory }
    var directory: StateDirectory { StateDirectory(values.text("state-dir"), cluster: inventory.name) }

    func overrides() throws(OperationError) -> SafetyCheckOverrides {
        guard values.option("override") != nil else { return SafetyCheckOverrides() }
        do throws(SafetyCheckOverrides.UsageError) {
            return try SafetyCheckOverrides(values.list("override"), reason: values.text("reason"))
        } catch { throw OperationError(code: 2, text: error.text) }
    }

    func desiredState(_ voters: [String]? = nil) throws(OperationError) -> ChangePlan.DesiredState {
        var desired = ChangePlan.DesiredState(
            inventory: inventory, voters: voters, attestedDead: Set(values.list("attest-dead")), acceptsAnyCount: values.bool("accept-even")
        )
        desired.overrides = try overrides()
        if values.option(CommonOptions.confirmPlan.name) != nil { desired.confirmedPlan = values.text(CommonOptions.confirmPlan.name) }
        return desired
    }

    /// Uses the options about how the plan is shown and how far the command goes.
    func applyChange(_ change: ApplyProcedure, _ fleet: Fleet) async throws(OperationError) -> Int32 {
        var change = change
        change.startedAt = startedAt
        change.isDryRun = values.bool("dry-run")
        change.usesDetailedExitCode = values.option("detailed-exitcode") != nil && values.bool("detailed-exitcode")
        change.agreedRebuilds = confirmedRebuilds
        return try await change.run(fleet)
    }
}

extension Subcommand {
    typealias FleetHandler = @Sendable (FleetCommand, Fleet) async throws(OperationError) -> Int32

    /// Asks hosts and members. `alone`: what is done without them; nil: nothing, they are asked.
    static func onFleet(
        _ definition: Command, unusedOptions: [UnusedOptionCheck] = [], alone: @escaping StandaloneHandler = { _ in nil },
        _ act: @escaping FleetHandler
    ) -> Subcommand {
        onInventory(definition, unusedOptions: unusedOptions, alone: alone) { $0.run(act) }
    }

    /// A command that works on the operator's machine alone.
    static func onInventory(
        _ definition: Command, unusedOptions: [UnusedOptionCheck] = [], alone: @escaping StandaloneHandler = { _ in nil },
        _ act: @escaping @Sendable (FleetCommand) -> Int32
    ) -> Subcommand {
        Subcommand(definition, unusedOptions: unusedOptions) { typed in
            if let code = alone(typed) { return code }
            let takesInventory = typed.command.arguments == CommonOptions.inventory
            // `covey restore --to` names an inventory as well.
            let other = typed.command.name == "restore" && typed.values.isSet("to") ? typed.values.text("to") : nil
            let given = other ?? (takesInventory ? typed.arguments.first : nil)
            if let given, typed.values.isSet("file") {
                TerminalOutput.problem("the inventory is given twice: \(typed.values.text("file")) and \(given)", of: typed.name)
                return 2
            }
            do throws(InventoryFile.Failure) {
                let file = try InventoryFile.read(given ?? typed.values.text("file"))
                return act(FleetCommand(name: typed.name, words: takesInventory ? [] : typed.arguments, values: typed.values, file: file))
            } catch {
                TerminalOutput.problem(error.description)
                return 2
            }
        }
    }

    typealias StandaloneHandler = @Sendable (ParsedCommand) -> Int32?
}

extension FleetCommand {
    func run(_ act: @escaping Subcommand.FleetHandler) -> Int32 {
        do {
            let loop = try EventLoop()
            let soak = values.option("soak") == nil ? Duration.seconds(0) : .nanoseconds(values.duration("soak"))
            let budget = values.option("catch-up-timeout") == nil ? Fleet.defaultCatchUpTimeout : values.duration("catch-up-timeout")
            let interruption = InterruptHandler()
            let signals = try interruption.watch(loop, ProgressLog(inventory))
            let fleet = try Fleet(file, directory, loop, soak: soak, budget: budget, interruption: interruption)
            for event in fleet.identity.caSet?.events ?? [] { fleet.events.log(event) }
            Task { await fleet.agents.pendingRequests.reportPeriodically(fleet.events) }
            let result = Outcome(loop)
            let mailbox = loop.mailbox
            Task {
                let code = await reportingFailure { () async throws(OperationError) in try await act(self, fleet) }
                mailbox.post {
                    result.code = code
                    result.loop.stop()
                }
            }
            loop.run()
            withExtendedLifetime(signals) {}
            fleet.memberHTTP.stop()
            return result.code
        } catch let error as OperationError { return printOutcome(error) } catch {
            return printOutcome(OperationError(text: "\(error)"))
        }
    }

    /// Of what asks no member: its end is told as that of the others.
    func reportingFailureSync(_ body: () throws(OperationError) -> Int32) -> Int32 {
        do throws(OperationError) {
            return try body()
        } catch { return printOutcome(error) }
    }

    private func reportingFailure(_ body: () async throws(OperationError) -> Int32) async -> Int32 {
        do throws(OperationError) { return try await body() } catch { return printOutcome(error) }
    }

    private func printOutcome(_ failure: OperationError) -> Int32 {
        TerminalOutput.problem(failure.text, of: name)
        return failure.code
    }

    // Written and read on the loop's thread.
    private final class Outcome: @unchecked Sendable {
        let loop: EventLoop
        var code: Int32 = 1
        init(_ loop: EventLoop) { self.loop = loop }
    }
}
