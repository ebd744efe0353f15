// Parses numbers in arguments, with Go's error messages.

import CLI

package enum NumberArguments {
    package static func errorMessage(_ function: String, _ text: String, _ error: GoStrconv.NumberError) -> String {
        "strconv.\(function): parsing \(GoStrconv.quote(text)): \(error.long)"
    }

    package static func leaseID(_ text: String) throws(ToolError) -> Int64 {
        do { return try GoStrconv.parseInt(text, base: 16) } catch {
            throw .arguments("bad lease ID arg (\(errorMessage("ParseInt", text, error))), expecting ID in Hex")
        }
    }

    package static func memberID(_ text: String) throws(ToolError) -> UInt64 {
        do { return try GoStrconv.parseUInt(text, base: 16) } catch {
            throw .arguments("bad member ID arg (\(errorMessage("ParseUint", text, error))), expecting ID in Hex")
        }
    }
}
