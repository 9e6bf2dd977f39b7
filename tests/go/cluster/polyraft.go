package cluster

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
)

// The profile "dev" has an election timeout of 3 s, so a slow machine causes no elections.
const nodeConfig = `node_id = %[1]d
data_dir = "data-%[1]d"
listen = %[2]q

[tls]
ca = "certs/ca.pem"
cert = "certs/node-%[1]d.pem"
key = "certs/node-%[1]d.key"

[server]
client_listen = %[3]q
admin_listen = %[4]q
watch_progress_interval = "%[5]dms"

[cluster]
name = "checks"
profile = "dev"
`

// configurePolyraft writes certificates and configurations, and sets each node's command.
func configurePolyraft(c *Cluster, options Options) error {
	if err := certs(c, "init", "--cluster", "checks"); err != nil {
		return err
	}
	for _, node := range c.Nodes {
		config := fmt.Sprintf(nodeConfig, node.ID, node.peerAddress, node.clientAddress, freeAddress(),
			options.ProgressInterval.Milliseconds()) + clusterTables(c, options)
		path := filepath.Join(c.dir, fmt.Sprintf("node-%d.toml", node.ID))
		node.command = []string{*Polyraft, "node", "--config", path}
		if err := os.WriteFile(path, []byte(config), 0o600); err != nil {
			return err
		}
		if err := certs(c, "issue", "--node", strconv.Itoa(node.ID)); err != nil {
			return err
		}
	}
	return nil
}

// clusterTables returns the part of the configuration that all nodes share.
func clusterTables(c *Cluster, options Options) (tables string) {
	for _, node := range c.Nodes {
		tables += fmt.Sprintf("[[cluster.nodes]]\nid = %d\naddress = %q\n", node.ID, node.peerAddress)
	}
	for at, name := range append([]string{"default"}, options.Keyspaces...) {
		tables += fmt.Sprintf("[[cluster.groups]]\nid = %d\nname = %q\n", at+1, name)
	}
	tables += "[server.client_urls]\n"
	for _, node := range c.Nodes {
		tables += fmt.Sprintf("%d = \"http://%s\"\n", node.ID, node.clientAddress)
	}
	return tables
}

func certs(c *Cluster, arguments ...string) error {
	command := exec.Command(*Polyraft, "certs")
	command.Args = append(append(command.Args, arguments...), "--dir", filepath.Join(c.dir, "certs"))
	if output, err := command.CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w: %s", command, err, output)
	}
	return nil
}
