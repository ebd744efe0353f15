// The table of messages with ids, on which people and their alerts rely.

import Foundation
import Testing

@testable import Telemetry

@Suite struct JournalMessageTests {
    @Test func `ids are 128 bits, each used once`() {
        let ids = (JournalMessage.all + JournalMessage.agentMessages).map(\.id)
        #expect(Set(ids).count == ids.count)
        for id in ids { #expect(id.count == 32 && id.allSatisfy { "0123456789abcdef".contains($0) }) }
    }

    @Test func `a record of a known message carries its id`() throws {
        let datagrams = DatagramCollector()
        let sink = try JournalSink(identifier: "covey", message: .plain, path: datagrams.path)
        let logger = Logger(level: .info, outputs: [sink])
        logger.log(.info, .ready)
        let record = datagrams.nextText()
        #expect(record.contains("\nMESSAGE_ID=\(JournalMessage.ready.id)\n") && record.contains(JournalMessage.ready.text))
        // The text alone does not select an ID.
        logger.info(JournalMessage.ready.text)
        #expect(!datagrams.nextText().contains("MESSAGE_ID="))
    }

    @Test func `the server logs every message that is explained`() throws {
        let server = URL(fileURLWithPath: #filePath).deletingLastPathComponent().deletingLastPathComponent()
            .deletingLastPathComponent().deletingLastPathComponent().appendingPathComponent("Sources/Server").path
        let names = try #require(FileManager.default.enumerator(atPath: server)).compactMap { $0 as? String }
        let sources = names.filter { $0.hasSuffix(".swift") }
            .map { (try? String(contentsOfFile: server + "/" + $0, encoding: .utf8)) ?? "" }
        let table = try String(contentsOfFile: server + "/../Base/Telemetry/JournalMessages.swift", encoding: .utf8)
        let declared = table.matches(of: #/static let (\w+) = JournalMessage\(/#).map(\.output.1)
        #expect(declared.count == JournalMessage.all.count, "every message must be listed in `all`")
        for name in declared {
            let calls = [", .\(name),", ", .\(name))"]
            let isLogged = sources.contains { source in calls.contains { source.contains($0) } }
            #expect(isLogged, "the server never logs .\(name)")
        }
    }

    @Test func `the catalog has an entry for each, with a subject`() {
        let entries = JournalMessage.catalog.components(separatedBy: "\n-- ").dropFirst()
        let messages = JournalMessage.all + JournalMessage.agentMessages
        #expect(entries.count == messages.count)
        for (entry, message) in zip(entries, messages) {
            #expect(entry.hasPrefix("\(message.id)\nSubject: \(message.subject)\nDefined-By: covey\n"))
        }
    }
}
