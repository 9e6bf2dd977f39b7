package cluster

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
)

// Node is one process of a cluster.
type Node struct {
	// ID counts from 1. etcd's member ids are other numbers.
	ID int

	clientAddress, peerAddress string
	dir, log                   string
	command                    []string
	process                    *os.Process
	exited                     chan struct{}
}

func newNode(id int, dir string) *Node {
	log := filepath.Join(dir, fmt.Sprintf("node-%d.log", id))
	return &Node{ID: id, clientAddress: freeAddress(), peerAddress: freeAddress(), dir: dir, log: log}
}

// Start starts the process, with the data of its last run.
func (n *Node) Start() error {
	log, err := os.OpenFile(n.log, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	defer log.Close()
	command := exec.Command(n.command[0], n.command[1:]...)
	command.Dir, command.Stdout, command.Stderr = n.dir, log, log
	// Both servers read settings from the environment, so they do not inherit it.
	command.Env = []string{"TMPDIR=" + n.dir}
	// A test that panics or times out runs no cleanup.
	command.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := command.Start(); err != nil {
		return err
	}
	exited := make(chan struct{})
	n.process, n.exited = command.Process, exited
	go func() {
		command.Wait()
		close(exited)
	}()
	return nil
}

// Kill sends SIGKILL and waits until the process is gone.
func (n *Node) Kill() {
	if n.process != nil {
		n.process.Kill()
		<-n.exited
	}
}

// ClientConfig configures a client that talks to this node alone.
func (n *Node) ClientConfig(options ...grpc.DialOption) clientv3.Config {
	// gRPC's default pause between connection attempts grows to two minutes.
	pause := backoff.Config{BaseDelay: 50 * time.Millisecond, Multiplier: 1.5, MaxDelay: time.Second}
	reconnect := grpc.WithConnectParams(grpc.ConnectParams{Backoff: pause, MinConnectTimeout: Timeout})
	return clientv3.Config{
		Endpoints:   []string{"http://" + n.clientAddress},
		DialOptions: append(options, reconnect),
		Logger:      zap.NewNop(),
	}
}

// Call runs action with a client of this node, and repeats it as Retry does.
func (n *Node) Call(action func(context.Context, *clientv3.Client) error) error {
	client, err := clientv3.New(n.ClientConfig())
	if err != nil {
		return err
	}
	defer client.Close()
	return Retry(func(ctx context.Context) error {
		select {
		case <-n.exited:
			return fmt.Errorf("node %d has exited (%w)", n.ID, ErrFinal)
		default:
			return action(ctx, client)
		}
	})
}

// AwaitServing waits until the node answers a linearizable read.
func (n *Node) AwaitServing() error {
	return n.Call(func(ctx context.Context, client *clientv3.Client) error {
		_, err := client.Get(ctx, "any")
		return err
	})
}

func (n *Node) logTail() string {
	text, _ := os.ReadFile(n.log)
	lines := strings.Split(strings.TrimSpace(string(text)), "\n")
	return strings.Join(lines[max(0, len(lines)-8):], "\n")
}
