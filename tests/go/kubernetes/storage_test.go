package kubernetes

import (
	"context"
	"io"
	"log/slog"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"google.golang.org/grpc/grpclog"
	utilfeature "k8s.io/apiserver/pkg/util/feature"
	gatetesting "k8s.io/component-base/featuregate/testing"
	"k8s.io/klog/v2"
)

// leftOut names the functions of the suite that do not run, with the reason.
var leftOut = map[string]string{
	"RunTestOptionalWatchBookmarksWithCorrectResourceVersion": "it tests the watch cache; etcd3 does not run it either",
}

// gRPC warns about each attempt to connect to a node that is still starting, and the store logs each injected fault.
func init() {
	grpclog.SetLoggerV2(grpclog.NewLoggerV2(io.Discard, io.Discard, os.Stderr))
	klog.SetSlogLogger(slog.New(slog.DiscardHandler))
}

func TestStorage(t *testing.T) {
	cases := allCases()
	keyspaces := startKeyspaces(t, len(cases))
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			for gate, isOn := range c.gates {
				gatetesting.SetFeatureGateDuringTest(t, utilfeature.DefaultFeatureGate, gate, isOn)
			}
			c.run(context.Background(), t, newStore(t, keyspaces.next(t)))
		})
	}
	for _, name := range slices.Sorted(maps.Keys(leftOut)) {
		t.Run(name, func(t *testing.T) { t.Skip(leftOut[name]) })
	}
}

// A new release of Kubernetes must not add tests that nobody runs.
func TestEveryFunctionOfTheSuiteIsUsed(t *testing.T) {
	dir, err := exec.Command("go", "list", "-f", "{{.Dir}}", "k8s.io/apiserver/pkg/storage/testing").Output()
	must(t, err)
	paths, err := filepath.Glob(filepath.Join(strings.TrimSpace(string(dir)), "*.go"))
	must(t, err)
	cases, err := os.ReadFile("cases_test.go")
	must(t, err)
	found := 0
	for _, path := range paths {
		source, err := os.ReadFile(path)
		must(t, err)
		for _, match := range regexp.MustCompile(`(?m)^func (Run\w+)\(.*testing\.T`).FindAllSubmatch(source, -1) {
			found++
			name := string(match[1])
			if leftOut[name] == "" && !regexp.MustCompile(`suite\.`+name+`\b`).Match(cases) {
				t.Errorf("%s is neither run nor left out", name)
			}
		}
	}
	if found == 0 {
		t.Error("the suite has no test functions")
	}
	t.Logf("the suite has %d test functions", found)
}
