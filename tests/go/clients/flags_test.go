package clients

import (
	"context"
	"fmt"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"

	"polyraft/tests/cluster"
)

// A user who passes one of etcd's flags must learn that it is etcd's.
func TestFlags(t *testing.T) {
	if *cluster.IsEtcd {
		t.Skip("the messages are polyraft's own")
	}
	flags, dir := etcdFlags(t), t.TempDir()
	var failures []string
	for _, flag := range flags {
		for _, arguments := range [][]string{{"node", flag + "=x"}, {flag + "=x"}} {
			if err := checkRefusal(t.Context(), dir, flag, arguments); err != nil {
				failures = append(failures, fmt.Sprintf("polyraft %s: %v", strings.Join(arguments, " "), err))
			}
		}
	}
	if len(failures) > 0 {
		t.Errorf("%d of %d commands are not explained:\n%s", len(failures), 2*len(flags), strings.Join(failures, "\n"))
	}
	t.Logf("%d flags checked", len(flags))
}

// etcdFlags returns the flags that `etcd --help` lists, except the two that polyraft has too.
func etcdFlags(t *testing.T) (flags []string) {
	help, err := exec.Command(*cluster.Reference, "--help").CombinedOutput()
	must(t, err)
	for _, match := range regexp.MustCompile(`(?m)^\s*(?:etcd )?(--[a-z][a-z0-9-]*)`).FindAllSubmatch(help, -1) {
		if flag := string(match[1]); flag != "--help" && flag != "--version" {
			flags = append(flags, flag)
		}
	}
	if !slices.Contains(flags, "--listen-client-urls") {
		t.Fatalf("the format of etcd's help has changed:\n%s", help)
	}
	slices.Sort(flags)
	return slices.Compact(flags)
}

func checkRefusal(ctx context.Context, dir, flag string, arguments []string) error {
	ctx, cancel := context.WithTimeout(ctx, cluster.Timeout)
	defer cancel()
	command := exec.CommandContext(ctx, *cluster.Polyraft, arguments...)
	command.Dir, command.Env = dir, []string{}
	output, err := command.CombinedOutput()
	message := string(output)
	firstLine, _, _ := strings.Cut(message, "\n")
	switch {
	case command.ProcessState.ExitCode() != 2:
		return fmt.Errorf("the exit code is not 2 (%v): %s", err, firstLine)
	case strings.Contains(message, "unexpected argument"):
		return fmt.Errorf("the flag is unknown: %s", firstLine)
	case !strings.Contains(message, flag) || !strings.Contains(message, "etcd"):
		return fmt.Errorf("the message does not name the flag and etcd: %s", firstLine)
	}
	return nil
}
