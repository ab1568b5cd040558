// Package telemetry provides the metrics, health endpoints and loggers of the agent and the relay.
package telemetry
