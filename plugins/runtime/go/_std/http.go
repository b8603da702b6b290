package http

import (
	"errors"
	"io"
	"net"
	"sync/atomic"
)

// RoundTripOnNode sends a request without a socket. Package wasihttp sets it.
var RoundTripOnNode func(*Transport, *net.Dialer, *Request) (*Response, error)

// Go's own transport goes first, so that its validation, registered protocols and in-memory
// connections still apply. The node takes over where that would open a socket to the URL's host.
func (t *Transport) roundTrip(req *Request) (*Response, error) {
	if RoundTripOnNode == nil {
		return t.roundTripOnSocket(req)
	}

	attempt := *req
	body := &heldBody{ReadCloser: req.Body}
	if req.Body != nil && req.Body != NoBody {
		attempt.Body = body
	}
	resp, err := t.roundTripOnSocket(&attempt)
	if dialer := directDialer(req, err); dialer != nil && !body.wasRead.Load() {
		return RoundTripOnNode(t, dialer, req)
	}

	body.release()
	if resp != nil {
		resp.Request = req
	}
	return resp, err
}

// directDialer returns the dialer that failed for lack of sockets, if the node can do its job. The
// node cannot follow it to another address, or let it inspect the connection.
func directDialer(req *Request, err error) *net.Dialer {
	var dial *net.NoSocketsError
	if !errors.As(err, &dial) || dial.Address != canonicalAddr(req.URL) {
		return nil
	}
	if dial.Dialer.Control != nil || dial.Dialer.ControlContext != nil {
		return nil
	}
	return dial.Dialer
}

// heldBody defers Close until release, because a failed dial closes the request's body.
type heldBody struct {
	io.ReadCloser
	wasRead, isClosed, isReleased atomic.Bool
}

func (b *heldBody) Read(buffer []byte) (int, error) {
	b.wasRead.Store(true)
	return b.ReadCloser.Read(buffer)
}

func (b *heldBody) Close() error {
	if b.isReleased.Load() || b.wasRead.Load() {
		return b.ReadCloser.Close()
	}
	b.isClosed.Store(true)
	return nil
}

func (b *heldBody) release() {
	b.isReleased.Store(true)
	if b.isClosed.Load() {
		b.Close()
	}
}
