// Package telemetry is how the agent and the relay are watched: their metrics, their HTTP
// endpoints and their logs.
package telemetry
