// The status codes by which agents tell programs what happened, so that nobody has to interpret the text.

import GRPC

package enum AgentStatusCode {
    /// Another host is renewing its certificates. This is not `unavailable`, because clients repeat such calls until their time is
    /// up.
    package static let renewalInProgress = GRPCCode.aborted
    /// The host refuses a program that is unsigned or not the expected one.
    package static let releaseRejected = GRPCCode.unauthenticated
}
