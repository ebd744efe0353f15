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
    var folder: StateFolder { StateFolder(values.text("state-dir"), cluster: inventory.name) }

    func overrides() throws(FleetFailure) -> Overrides {
        guard values.option("override") != nil else { return Overrides() }
        do throws(Overrides.Misused) {
            return try Overrides(values.list("override"), reason: values.text("reason"))
        } catch { throw FleetFailure(code: 2, text: error.text) }
    }

    func wish(_ voters: [String]? = nil) throws(FleetFailure) -> ChangePlan.Wish {
        var wish = ChangePlan.Wish(
            inventory: inventory, voters: voters, attestedDead: Set(values.list("attest-dead")), acceptsAnyCount: values.bool("accept-even")
        )
        wish.overrides = try overrides()
        if values.option(Options.confirmPlan.name) != nil { wish.confirmedPlan = values.text(Options.confirmPlan.name) }
        return wish
    }

    /// Uses the options about how the plan is shown and how far the command goes.
    func carryOut(_ change: ClusterChange, _ fleet: Fleet) async throws(FleetFailure) -> Int32 {
        var change = change
        change.startedAt = startedAt
        change.isDryRun = values.bool("dry-run")
        change.isDetailed = values.option("detailed-exitcode") != nil && values.bool("detailed-exitcode")
        change.agreedRebuilds = agreedRebuilds
        return try await change.run(fleet)
    }
}

extension Verb {
    typealias OnFleet = @Sendable (FleetCommand, Fleet) async throws(FleetFailure) -> Int32

    /// Asks hosts and members. `alone`: what is done without them; nil: nothing, they are asked.
    static func onFleet(
        _ definition: Command, pointless: [Pointless] = [], alone: @escaping Alone = { _ in nil }, _ act: @escaping OnFleet
    ) -> Verb {
        onInventory(definition, pointless: pointless, alone: alone) { $0.run(act) }
    }

    /// A command that works on the operator's machine alone.
    static func onInventory(
        _ definition: Command, pointless: [Pointless] = [], alone: @escaping Alone = { _ in nil },
        _ act: @escaping @Sendable (FleetCommand) -> Int32
    ) -> Verb {
        Verb(definition, pointless: pointless) { typed in
            if let code = alone(typed) { return code }
            let takesInventory = typed.command.arguments == Options.inventory
            // `covey restore --to` names an inventory as well.
            let other = typed.command.name == "restore" && typed.values.isSet("to") ? typed.values.text("to") : nil
            let given = other ?? (takesInventory ? typed.words.first : nil)
            if let given, typed.values.isSet("file") {
                Output.problem("the inventory is given twice: \(typed.values.text("file")) and \(given)", of: typed.name)
                return 2
            }
            do throws(InventoryFile.Failure) {
                let file = try InventoryFile.read(given ?? typed.values.text("file"))
                return act(FleetCommand(name: typed.name, words: takesInventory ? [] : typed.words, values: typed.values, file: file))
            } catch {
                Output.problem(error.description)
                return 2
            }
        }
    }

    typealias Alone = @Sendable (ParsedCommand) -> Int32?
}

extension FleetCommand {
    func run(_ act: @escaping Verb.OnFleet) -> Int32 {
        do {
            let loop = try EventLoop()
            let soak = values.option("soak") == nil ? Duration.seconds(0) : .nanoseconds(values.duration("soak"))
            let budget = values.option("catch-up-timeout") == nil ? Fleet.budgetDefault : values.duration("catch-up-timeout")
            let interruption = Interruption()
            let signals = try interruption.watch(loop, EventLines(inventory))
            let fleet = try Fleet(file, folder, loop, soak: soak, budget: budget, interruption: interruption)
            for event in fleet.identity.authorities?.events ?? [] { fleet.events.tell(event) }
            Task { await fleet.agents.questions.tell(fleet.events) }
            let result = Outcome(loop)
            let mailbox = loop.mailbox
            Task {
                let code = await told { () async throws(FleetFailure) in try await act(self, fleet) }
                mailbox.post {
                    result.code = code
                    result.loop.stop()
                }
            }
            loop.run()
            withExtendedLifetime(signals) {}
            fleet.gateway.stop()
            return result.code
        } catch let error as FleetFailure { return tell(error) } catch {
            return tell(FleetFailure(text: "\(error)"))
        }
    }

    /// Of what asks no member: its end is told as that of the others.
    func reported(_ body: () throws(FleetFailure) -> Int32) -> Int32 {
        do throws(FleetFailure) {
            return try body()
        } catch { return tell(error) }
    }

    private func told(_ body: () async throws(FleetFailure) -> Int32) async -> Int32 {
        do throws(FleetFailure) { return try await body() } catch { return tell(error) }
    }

    private func tell(_ failure: FleetFailure) -> Int32 {
        Output.problem(failure.text, of: name)
        return failure.code
    }

    // Written and read on the loop's thread.
    private final class Outcome: @unchecked Sendable {
        let loop: EventLoop
        var code: Int32 = 1
        init(_ loop: EventLoop) { self.loop = loop }
    }
}
