package main

import (
	"bytes"
	"io"
	"net/http"
	"time"

	"github.com/gofiber/fiber/v3"
)

// keepBody reads the whole body of a request, so that it can be executed without its
// client. It returns false if the client disconnected before it had sent everything.
func keepBody(c fiber.Ctx) bool {
	request := c.Request()
	if request.BodyStream() == nil {
		return true
	}
	body, err := io.ReadAll(request.BodyStream())
	if err != nil || request.Header.ContentLength() > len(body) {
		return false
	}
	request.SetBodyStream(bytes.NewReader(body), len(body))
	return true
}

// page responds with a maintenance page, like a proxy in front of S3.
func page(c fiber.Ctx) error {
	c.Response().Reset() // it has the headers of S3
	c.Set("Content-Type", "text/html; charset=utf-8")
	c.Status(http.StatusOK)
	return c.SendString("<!DOCTYPE html>\n<html><head><title>Maintenance</title></head>" +
		"<body><h1>We will be back soon</h1><p>This service is being maintained.</p></body></html>\n")
}

// spoil sends a response with a body itself, truncated or slowly, and then closes the connection.
func (g *gate) spoil(c fiber.Ctx, by *fault) {
	if c.Method() == http.MethodHead {
		return
	}
	response := c.Response()
	body, size := response.BodyStream(), response.Header.ContentLength()
	if body == nil {
		body, size = bytes.NewReader(response.Body()), len(response.Body())
		response.Header.SetContentLength(size)
	}
	if size <= 0 {
		return
	}
	if by.kind == faultCut {
		body = io.LimitReader(body, int64(g.faults.fraction()*float64(size)))
	} else {
		body = &slowly{from: body, until: by.over}
	}
	response.Header.SetConnectionClose()
	conn := c.RequestCtx().Conn()
	if _, err := conn.Write(response.Header.Header()); err == nil {
		_, _ = io.Copy(conn, body) // the client has gone
	}
	_ = conn.Close()
}

// slowly reads 64 KiB every 50 ms.
type slowly struct {
	from  io.Reader
	until chan struct{} // closed when the rest may come at once
	left  int           // of the 64 KiB
}

func (s *slowly) Read(p []byte) (int, error) {
	if s.left == 0 {
		select {
		case <-s.until:
		case <-time.After(50 * time.Millisecond):
		}
		s.left = 64 << 10
	}
	n, err := s.from.Read(p[:min(len(p), s.left)])
	s.left -= n
	return n, err
}
