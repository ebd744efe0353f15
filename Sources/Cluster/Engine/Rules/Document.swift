import AgentProtocol
import JSON

extension AgentPB.Document {
    package init(_ json: JSONValue?) { self.init(text: json?.text() ?? "") }
}
