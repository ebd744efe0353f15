// Adapts OpenSSL to the simulator: its randomness follows from the seed, and it decodes the same text only once.

import COpenSSL
import Glibc
import Primitives

@_silgen_name("RAND_set_rand_method") private func setRandomMethod(_ method: UnsafeRawPointer) -> Int32

enum SeededOpenSSL {
    nonisolated(unsafe) private static var generator = SeededRandom(seed: 0)

    /// `RAND_METHOD`. It and its setter are deprecated, so Swift does not import them without a warning.
    private struct Method {
        typealias Fill = @convention(c) (UnsafeMutablePointer<UInt8>, Int32) -> Int32
        var seed: UnsafeRawPointer?
        var bytes: Fill
        var cleanup: UnsafeRawPointer?
        var add: UnsafeRawPointer?
        var pseudoRandom: Fill
        var status: @convention(c) () -> Int32
    }

    private static let isInstalled: Bool = {
        let fill: Method.Fill = { buffer, count in
            for index in 0..<Int(count) { buffer[index] = UInt8(truncatingIfNeeded: SeededOpenSSL.generator.next()) }
            return 1
        }
        let method = UnsafeMutablePointer<Method>.allocate(capacity: 1)
        method.initialize(to: Method(bytes: fill, pseudoRandom: fill, status: { 1 }))
        return setRandomMethod(method) == 1
    }()

    static func seed(_ seed: UInt64) {
        precondition(isInstalled, "this OpenSSL does not let its generator be replaced, so seeds could not be repeated")
        generator = SeededRandom(seed: ~seed)
        for certificate in parsedCertificates.values { X509_free(certificate) }
        for key in parsedKeys.values { EVP_PKEY_free(key) }
        (parsedCertificates, parsedKeys) = ([:], [:])
    }
}

// OpenSSL 3.0 takes a millisecond to decode a key, even the one in a certificate, which was half of the simulator's time. The linker puts
// these functions in the place of the library's (Package.swift). Their results are immutable, so they can be shared.

nonisolated(unsafe) private var parsedCertificates: [[UInt8]: OpaquePointer] = [:]
nonisolated(unsafe) private var parsedKeys: [[UInt8]: OpaquePointer] = [:]

/// The contents of the next PEM block with this label.
private func nextBlock(_ label: String, in bio: OpaquePointer) -> [UInt8]? {
    var (data, count): (UnsafeMutablePointer<UInt8>?, Int) = (nil, 0)
    guard PEM_bytes_read_bio(&data, &count, nil, label, bio, nil, nil) == 1 else { return nil }
    defer { CRYPTO_free(data, "", 0) }
    return Array(UnsafeBufferPointer(start: data, count: count))
}

private func decode(_ der: [UInt8], with decoder: (UnsafeMutablePointer<UnsafePointer<UInt8>?>, Int) -> OpaquePointer?) -> OpaquePointer? {
    der.withUnsafeBufferPointer { buffer in
        var cursor = buffer.baseAddress
        return decoder(&cursor, buffer.count)
    }
}

@_cdecl("__wrap_PEM_read_bio_X509") public func readCertificateOnce(_ bio: OpaquePointer) -> OpaquePointer? {
    guard let der = nextBlock("CERTIFICATE", in: bio),
        let certificate = parsedCertificates[der] ?? decode(der, with: { d2i_X509(nil, $0, $1) })
    else { return nil }
    parsedCertificates[der] = certificate
    X509_up_ref(certificate)
    return certificate
}

@_cdecl("__wrap_PEM_read_bio_PrivateKey") public func readKeyOnce(_ bio: OpaquePointer) -> OpaquePointer? {
    guard let der = nextBlock("PRIVATE KEY", in: bio), let key = parsedKeys[der] ?? decode(der, with: { d2i_AutoPrivateKey(nil, $0, $1) })
    else { return nil }
    parsedKeys[der] = key
    EVP_PKEY_up_ref(key)
    return key
}
