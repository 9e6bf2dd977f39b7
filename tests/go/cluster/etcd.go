package cluster

import (
	"fmt"
	"strings"
)

// configureEtcd sets each member's command. The timing is that of polyraft's profile "dev".
func configureEtcd(c *Cluster, options Options) error {
	var members []string
	for _, node := range c.Nodes {
		members = append(members, fmt.Sprintf("node-%d=http://%s", node.ID, node.peerAddress))
	}
	for _, node := range c.Nodes {
		node.command = []string{
			*Reference,
			fmt.Sprintf("--name=node-%d", node.ID),
			fmt.Sprintf("--data-dir=data-%d", node.ID),
			"--listen-client-urls=http://" + node.clientAddress,
			"--advertise-client-urls=http://" + node.clientAddress,
			"--listen-peer-urls=http://" + node.peerAddress,
			"--initial-advertise-peer-urls=http://" + node.peerAddress,
			"--initial-cluster=" + strings.Join(members, ","),
			"--heartbeat-interval=150",
			"--election-timeout=3000",
			"--watch-progress-notify-interval=" + options.ProgressInterval.String(),
			"--log-level=error",
		}
	}
	return nil
}
