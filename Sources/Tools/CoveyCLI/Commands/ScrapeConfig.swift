// `covey inventory scrape-config`: prints the Prometheus job that the rules in Templates/covey-alerts.yaml expect.

import CLI
import IO
import Inventory
import JSON
import Rules

extension Subcommand {
    static let scrapeConfig = Subcommand.onInventory(
        Command(
            "scrape-config", CommonOptions.inventory, "print the scrape configuration for Prometheus",
            description: "Lists every host, including spares, so that a replacement needs no change.", options: CommonOptions.standard)
    ) { command in
        let cluster = command.inventory.name
        var text = """
            scrape_configs:
              - job_name: "covey-\(cluster)"
                scrape_interval: 15s
                # The targets' labels replace the agents' own, so that `up` and the members' metrics have them too.
                metric_relabel_configs:
                  - {action: labeldrop, regex: "exported_(cluster|host)"}
                static_configs:

            """
        for host in command.inventory.hosts {
            text += "      - targets: [\"\(AddressText.inURL(host.address)):\(host.instance.metricsPort)\"]\n"
            text += "        labels: {cluster: \"\(cluster)\", host: \"\(host.name)\"}\n"
        }
        if command.values.asJSON { TerminalOutput.json(["configuration": .string(text)]) } else { TerminalOutput.data(text) }
        return 0
    }
}
