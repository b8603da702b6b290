package net

import (
	"context"
	"errors"
)

// NoSocketsError is the result of dialing anything but a listener in the same instance.
type NoSocketsError struct {
	Dialer  *Dialer
	Address string
}

func (*NoSocketsError) Error() string {
	return "agents written in Go have no sockets; net/http works without them " +
		"if the agent's world imports quorate:host/http"
}

func (*NoSocketsError) Unwrap() error { return errors.ErrUnsupported }

func (d *Dialer) DialContext(ctx context.Context, network, address string) (Conn, error) {
	// Go simulates a network within the instance, which packages such as httptest use.
	for range sockets.Range {
		if conn, err := d.dialInInstance(ctx, network, address); err == nil {
			return conn, nil
		}
		break
	}
	return nil, &OpError{Op: "dial", Net: network, Err: &NoSocketsError{d, address}}
}
