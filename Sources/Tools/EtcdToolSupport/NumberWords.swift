// Parses numbers in arguments, with Go's error messages.

import CLI

package enum NumberWords {
    package static func refusal(_ function: String, _ text: String, _ error: GoText.NumberError) -> String {
        "strconv.\(function): parsing \(GoText.quote(text)): \(error.long)"
    }

    package static func leaseID(_ text: String) throws(CtlFailure) -> Int64 {
        do { return try GoText.parseInt(text, base: 16) } catch {
            throw .arguments("bad lease ID arg (\(refusal("ParseInt", text, error))), expecting ID in Hex")
        }
    }

    package static func memberID(_ text: String) throws(CtlFailure) -> UInt64 {
        do { return try GoText.parseUInt(text, base: 16) } catch {
            throw .arguments("bad member ID arg (\(refusal("ParseUint", text, error))), expecting ID in Hex")
        }
    }
}
