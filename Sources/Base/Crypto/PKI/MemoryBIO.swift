// Moves bytes to and from OpenSSL's memory BIOs. Only this file handles their pointers.

import COpenSSL
import Primitives

enum MemoryBIO {
    /// Calls `body` with a memory BIO that reads from `bytes`.
    static func reading<R>(_ bytes: [UInt8], _ body: (OpaquePointer) -> R) -> R {
        unsafe bytes.withUnsafeBytes { buffer in
            let bio = unsafe BIO_new_mem_buf(buffer.baseAddress ?? emptyByte, Int32(buffer.count))
            defer { unsafe BIO_free(bio) }
            return unsafe body(bio!)
        }
    }

    /// Calls `body` with a memory BIO and returns the bytes that it wrote; nil on failure. As in OpenSSL, `body` returns 1 for success.
    static func written(_ body: (OpaquePointer) -> Int32) -> [UInt8]? {
        let bio = unsafe BIO_new(BIO_s_mem())
        defer { unsafe BIO_free(bio) }
        guard unsafe body(bio!) > 0 else { return nil }
        var start: UnsafeMutablePointer<CChar>?
        let count = unsafe covey_bio_contents(bio, &start)
        return unsafe Array(UnsafeRawBufferPointer(start: start, count: count))
    }

    /// Returns the DER output of an OpenSSL i2d function. `body` is called twice: first for the length, then for the bytes.
    static func der(_ body: (UnsafeMutablePointer<UnsafeMutablePointer<UInt8>?>?) -> Int32) -> [UInt8] {
        let length = body(nil)
        guard length > 0 else { return [] }
        var bytes = [UInt8](repeating: 0, count: Int(length))
        unsafe bytes.withUnsafeMutableBufferPointer { buffer in
            var at = buffer.baseAddress
            _ = unsafe body(&at)
        }
        return bytes
    }

    // A non-null address for empty input; it is never dereferenced. OpenSSL treats a null pointer as an error, or calls strlen on it.
    private static var emptyByte: UnsafeRawPointer { unsafe UnsafeRawPointer(bitPattern: 16)! }

    /// Whether the text contains a PEM block of this kind. OpenSSL's error for a missing block differs between releases, so it is not used.
    static func hasBlock(_ pem: [UInt8], _ kind: String) -> Bool {
        let mark = Array((kind + "-----").utf8)
        guard pem.count >= mark.count else { return false }
        for start in 0...(pem.count - mark.count) where pem[start..<start + mark.count].elementsEqual(mark) { return true }
        return false
    }

    static func lastErrorIsEnd() -> Bool {
        let error = ERR_peek_last_error()
        let library = Int32((error >> 23) & 0xff), reason = Int32(error & 0x7fffff)
        return library == ERR_LIB_PEM && reason == PEM_R_NO_START_LINE
    }
}
