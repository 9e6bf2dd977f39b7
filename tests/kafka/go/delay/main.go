// The long path of rates.py, for kernels without netem. It reads each IPv4 packet of a TUN device, and writes it back later with its
// two addresses exchanged, or loses it. So a program reaches its own host under the address of the device's other end.
//
//	delay -device far0 -by 15ms -loss 0.001
package main

import (
	"flag"
	"log"
	"math/rand/v2"
	"syscall"
	"time"
	"unsafe"
)

const (
	packetBytesMax = 1500
	packetsHeldMax = 100_000
	// Of an IPv4 header.
	sourceAt, destinationAt, headerBytes = 12, 16, 20
)

type held struct {
	packet []byte
	since  time.Time
}

func main() {
	name := flag.String("device", "", "an existing TUN device")
	delay := flag.Duration("by", 0, "the delay of each packet")
	loss := flag.Float64("loss", 0, "the share of packets that are lost")
	flag.Parse()
	device, line := attach(*name), make(chan held, packetsHeldMax)
	go take(device, *loss, line)
	for next := range line {
		time.Sleep(*delay - time.Since(next.since))
		_, err := syscall.Write(device, next.packet)
		must(err)
	}
}

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func attach(name string) int {
	device, err := syscall.Open("/dev/net/tun", syscall.O_RDWR, 0)
	must(err)
	request := struct {
		name  [syscall.IFNAMSIZ]byte
		flags uint16
		_     [22]byte
	}{flags: syscall.IFF_TUN | syscall.IFF_NO_PI}
	copy(request.name[:], name)
	if _, _, errno := syscall.Syscall(syscall.SYS_IOCTL, uintptr(device), syscall.TUNSETIFF, uintptr(unsafe.Pointer(&request))); errno != 0 {
		must(errno)
	}
	return device
}

func take(device int, loss float64, line chan<- held) {
	for {
		packet := make([]byte, packetBytesMax)
		bytes, err := syscall.Read(device, packet)
		must(err)
		if isIPv4 := bytes >= headerBytes && packet[0]>>4 == 4; !isIPv4 || rand.Float64() < loss {
			continue
		}
		// Every checksum is a sum over both, and so does not change.
		source, destination := (*[4]byte)(packet[sourceAt:]), (*[4]byte)(packet[destinationAt:])
		*source, *destination = *destination, *source
		line <- held{packet[:bytes], time.Now()}
	}
}
