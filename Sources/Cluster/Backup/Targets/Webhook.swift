// An HTTP endpoint for notifications. Its URL is a secret, so no message contains more of it than the host.

import HTTP1
import Linux

package struct Webhook: Sendable {
    package struct InvalidFile: Error, CustomStringConvertible {
        package var description: String
    }

    private let url: String

    /// Nil if the file does not exist.
    package init?(file: String) throws {
        guard let contents = try FileSystem.ifExists({ () throws(SystemError) in try FileSystem.readWithMode(file) }) else { return nil }
        guard contents.mode & 0o077 == 0 else { throw InvalidFile(description: "other users can access \(file); run: chmod 600 \(file)") }
        let words = String(decoding: contents.bytes, as: UTF8.self).split(whereSeparator: \.isWhitespace)
        guard words.count == 1, words[0].hasPrefix("https://") || words[0].hasPrefix("http://") else {
            throw InvalidFile(description: "\(file) must contain one http or https URL")
        }
        url = String(words[0])
    }

    /// Blocks. Returns the reason if the receiver did not accept the document.
    package func post(json: String) -> String? {
        let client: CurlClient
        do { client = try CurlClient(trustedCA: nil, .proxy(nil), timeoutSeconds: 10, title: "webhook") } catch {
            return "it needs libcurl on this host: apt install libcurl4, or dnf install libcurl"
        }
        do throws(CurlClient.Failure) {
            let status = try client.send("POST", url, ["Content-Type": "application/json"], Array(json.utf8)).status
            return (200..<300).contains(status) ? nil : "the receiver responded with status \(status)"
        } catch { return error.reason.replacing(url, with: "the URL") }
    }
}
