package main

// Raw requests, each in the version that it names.

import (
	"encoding/binary"
	"errors"
	"io"
	"log"
	"net"
	"os"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// The limit of one wait. It is far above what a slow and busy machine needs.
const waitMax = 2 * time.Minute

var formatter = kmsg.NewRequestFormatter(kmsg.FormatterClientID("same"))

// Kafka verifies concurrent writes of transactions together, and picks all their error codes by the version of the first.
var writing sync.Mutex

type connection struct {
	address string
	socket  net.Conn
	// Whether an answer may never come, as for a join of an episode that has ended.
	mayHang bool
}

// call returns the response, or nil if the server closed the connection instead.
func (c *connection) call(request kmsg.Request) kmsg.Response {
	if key := kmsg.Key(request.Key()); key == kmsg.Produce || key == kmsg.TxnOffsetCommit {
		writing.Lock()
		defer writing.Unlock()
	}
	if c.socket == nil {
		socket, err := net.DialTimeout("tcp", c.address, waitMax)
		if err != nil {
			log.Fatal(err)
		}
		c.socket = socket
	}
	frame, err := c.exchange(formatter.AppendRequest(nil, request, 1))
	if errors.Is(err, os.ErrDeadlineExceeded) && !c.mayHang {
		log.Fatalf("%s does not answer %s", c.address, describe(request))
	}
	if err != nil {
		c.close()
		return nil
	}
	response := request.ResponseKind()
	header := 4
	if response.IsFlexible() && request.Key() != kmsg.ApiVersions.Int16() {
		header++
	}
	if err := response.ReadFrom(frame[header:]); err != nil {
		log.Fatalf("%s answers %s with a malformed response: %v", c.address, describe(request), err)
	}
	return response
}

func (c *connection) exchange(request []byte) ([]byte, error) {
	if err := c.socket.SetDeadline(time.Now().Add(waitMax)); err != nil {
		return nil, err
	}
	if _, err := c.socket.Write(request); err != nil {
		return nil, err
	}
	var size uint32
	if err := binary.Read(c.socket, binary.BigEndian, &size); err != nil {
		return nil, err
	}
	frame := make([]byte, size)
	_, err := io.ReadFull(c.socket, frame)
	return frame, err
}

func (c *connection) close() {
	if c.socket != nil {
		c.socket.Close()
		c.socket = nil
	}
}

// waitUntil panics with an `abandoned` if the condition does not come to hold.
func waitUntil(what string, condition func() bool) {
	for deadline := time.Now().Add(waitMax); !condition(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			panic(abandoned("waited in vain for " + what))
		}
	}
}
