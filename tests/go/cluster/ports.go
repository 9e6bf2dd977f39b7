package cluster

import (
	"fmt"
	"math/rand/v2"
	"net"
	"sync"
)

// Linux gives ports from 32768 on to outgoing connections, which could take a node's port during its restart.
const portFirst, portEnd = 10000, 32768

var portsTaken sync.Map

// freeAddress returns a loopback address that is free for TCP and UDP, and never the same one twice.
func freeAddress() string {
	for range portEnd - portFirst {
		address := fmt.Sprintf("127.0.0.1:%d", portFirst+rand.IntN(portEnd-portFirst))
		if _, isTaken := portsTaken.LoadOrStore(address, true); !isTaken && isFree(address) {
			return address
		}
	}
	panic("no free port on loopback")
}

func isFree(address string) bool {
	tcp, err := net.Listen("tcp", address)
	if err != nil {
		return false
	}
	defer tcp.Close()
	udp, err := net.ListenPacket("udp", address)
	if err != nil {
		return false
	}
	defer udp.Close()
	return true
}
