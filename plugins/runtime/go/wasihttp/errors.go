package wasihttp

import (
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"syscall"

	types "wit_component/runtime/imports/wasi_http_types"
	streams "wit_component/runtime/imports/wasi_io_streams"
)

// fromCode returns the error that Go's own transport has for the same cause.
func fromCode(code types.ErrorCode, host string) error {
	dial := func(cause error) error { return &net.OpError{Op: "dial", Net: "tcp", Err: cause} }

	switch code.Tag() {
	case types.ErrorCode_HttpRequestDenied, types.ErrorCode_DestinationIpProhibited:
		const advice = "the agent needs the grant `http`, and the host must be allowed"
		return fmt.Errorf("%w: %s", os.ErrPermission, advice)
	case types.ErrorCode_DnsTimeout:
		return dial(&net.DNSError{Err: "timed out", Name: host, IsTimeout: true})
	case types.ErrorCode_DnsError:
		return dial(&net.DNSError{Err: "name lookup failed", Name: host})
	case types.ErrorCode_DestinationNotFound:
		return dial(&net.DNSError{Err: "no such host", Name: host, IsNotFound: true})
	case types.ErrorCode_DestinationUnavailable, types.ErrorCode_DestinationIpUnroutable:
		return dial(syscall.EHOSTUNREACH)
	case types.ErrorCode_ConnectionRefused:
		return dial(syscall.ECONNREFUSED)
	case types.ErrorCode_ConnectionTimeout:
		return dial(os.ErrDeadlineExceeded)
	case types.ErrorCode_ConnectionReadTimeout, types.ErrorCode_ConnectionWriteTimeout,
		types.ErrorCode_HttpResponseTimeout:
		return os.ErrDeadlineExceeded
	case types.ErrorCode_ConnectionTerminated, types.ErrorCode_HttpResponseIncomplete:
		return io.ErrUnexpectedEOF
	case types.ErrorCode_TlsCertificateError:
		return &tls.CertificateVerificationError{Err: errors.New("the node does not trust it")}
	case types.ErrorCode_TlsProtocolError, types.ErrorCode_TlsAlertReceived:
		return errors.New("tls: handshake failed")
	case types.ErrorCode_HttpRequestBodySize:
		return errors.New("the request's body is too large, or does not match its ContentLength")
	case types.ErrorCode_HttpProtocolError:
		return errors.New("malformed HTTP message")
	case types.ErrorCode_InternalError:
		if text := code.InternalError(); text.IsSome() {
			return errors.New(text.Some())
		}
	}
	return fmt.Errorf("wasi:http error code %d; the agent's log has the cause", code.Tag())
}

// fromStream returns io.EOF for a stream that has ended.
func fromStream(failure streams.StreamError) error {
	if failure.Tag() == streams.StreamError_Closed {
		return io.EOF
	}

	cause := failure.LastOperationFailed()
	defer cause.Drop()
	if code := types.HttpErrorCode(cause); code.IsSome() {
		return fromCode(code.Some(), "")
	}
	return errors.New(cause.ToDebugString())
}
