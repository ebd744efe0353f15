import Primitives
import Testing
import Transport

@Suite struct AdmissionTests {
    /// Passes bytes through unchanged. With `endsAtOnce`, the first input contains the handshake, data and the end of the session.
    private final class PlaintextEngine: TLSEngine {
        let endsAtOnce: Bool
        var isEstablished = false, isRevoked = false, isDistrusted = false
        var failure, negotiatedProtocol, peerCommonName, peerIssuer, peerHostName, requestedServerName: String?
        var peerSerial: [UInt8]?
        var verifiedCertificate: VerifiedClientCertificate?

        init(endsAtOnce: Bool) { self.endsAtOnce = endsAtOnce }

        func receive(_ bytes: RawSpan, plain: inout [UInt8], cipher: inout [UInt8]) -> Bool {
            plain.append(bytes)
            isEstablished = !endsAtOnce
            return isEstablished
        }

        func encrypt(_ plain: RawSpan, cipher: inout [UInt8]) -> Bool {
            cipher.append(plain)
            return true
        }

        func shutdown(cipher: inout [UInt8]) {}
    }

    @Test(arguments: [(true, false), (false, false), (false, true)])
    func `only the requests of an admitted peer are served`(admits: Bool, endsAtOnce: Bool) throws {
        let server = TestServer(tls: { PlaintextEngine(endsAtOnce: endsAtOnce) }, admits: admits)
        defer { server.stop() }
        let connection = try RawHTTP2Connection(port: server.port)
        connection.send(Array("GET /health HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n".utf8))
        #expect((connection.readToEnd() != []) == admits)
    }
}
