package testbed

import (
	"fmt"
	"net"
	"os"

	"golang.org/x/sys/unix"
)

const tunName = "tun0"

// tunQueuePackets is so large that the kernel drops nothing while this process waits for a CPU.
const tunQueuePackets = 10000

// openTun creates a TUN device with the address ip/24 in the namespace of the calling thread, and brings it and the loopback device up.
func openTun(ip net.IP) (*os.File, error) {
	tun, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
	if err != nil {
		return nil, fmt.Errorf("opening /dev/net/tun: %w", err)
	}
	if err := configure(tun, ip); err != nil {
		_ = unix.Close(tun)
		return nil, fmt.Errorf("configuring the TUN device: %w", err)
	}
	return os.NewFile(uintptr(tun), tunName), nil
}

func configure(tun int, ip net.IP) error {
	socket, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(socket)
	for _, step := range []struct {
		fd      int
		device  string
		request uint
		value   any
	}{
		{tun, tunName, unix.TUNSETIFF, uint16(unix.IFF_TUN | unix.IFF_NO_PI)},
		{socket, tunName, unix.SIOCSIFADDR, ip},
		{socket, tunName, unix.SIOCSIFNETMASK, net.IPv4(255, 255, 255, 0)},
		{socket, tunName, unix.SIOCSIFTXQLEN, uint32(tunQueuePackets)},
		{socket, tunName, unix.SIOCSIFFLAGS, uint16(unix.IFF_UP)},
		{socket, "lo", unix.SIOCSIFFLAGS, uint16(unix.IFF_UP)},
	} {
		request, err := unix.NewIfreq(step.device)
		if err != nil {
			return err
		}
		switch value := step.value.(type) {
		case uint16:
			request.SetUint16(value)
		case uint32:
			request.SetUint32(value)
		case net.IP:
			if err := request.SetInet4Addr(value.To4()); err != nil {
				return err
			}
		}
		if err := unix.IoctlIfreq(step.fd, step.request, request); err != nil {
			return fmt.Errorf("ioctl %#x on %s: %w", step.request, step.device, err)
		}
	}
	return nil
}
