package cluster

import (
	"context"
	"errors"
	"fmt"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// Leader waits until all given nodes name the same one of them as leader, and returns it.
func Leader(nodes []*Node) (leader *Node, err error) {
	err = Retry(func(context.Context) error {
		named, byMember := map[uint64]bool{}, map[uint64]*Node{}
		for _, node := range nodes {
			status, err := node.status()
			if err != nil {
				return err
			}
			named[status.Leader], byMember[status.Header.MemberId] = true, node
		}
		for member := range named {
			leader = byMember[member]
		}
		if len(named) != 1 || leader == nil {
			return fmt.Errorf("the nodes do not agree on a running leader: they name %v", named)
		}
		return nil
	})
	return leader, err
}

// MoveLeader transfers leadership to target, and waits until all nodes know it.
func (c *Cluster) MoveLeader(target *Node) error {
	status, err := target.status()
	if err != nil {
		return err
	}
	var refusal error
	return Retry(func(ctx context.Context) error {
		leader, err := Leader(c.Nodes)
		if err != nil || leader == target {
			return err
		}
		// A failed transfer is repeated from the start: another node may lead by then.
		err = leader.Call(func(_ context.Context, client *clientv3.Client) error {
			_, refusal = client.MoveLeader(ctx, status.Header.MemberId)
			return nil
		})
		return errors.Join(fmt.Errorf("node %d still leads", leader.ID), refusal, err)
	})
}

func (n *Node) status() (status *clientv3.StatusResponse, err error) {
	err = n.Call(func(ctx context.Context, client *clientv3.Client) (err error) {
		status, err = client.Status(ctx, client.Endpoints()[0])
		return err
	})
	return status, err
}
