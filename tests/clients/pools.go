package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	health "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"
)

const retryPolicy = `{"methodConfig": [{"name": [{}], "retryPolicy": {"retryableStatusCodes": ["UNAVAILABLE"],
	"maxAttempts": 3, "initialBackoff": "0.1s", "maxBackoff": "1s", "backoffMultiplier": 2}}]}`

// startPools gives each client a channel or pool for each entry of services. The proxy has one at the path of its index.
func startPools(j *journal, proxy string, services []string) {
	clients := map[string][]caller{}
	for index, service := range services {
		for name, one := range map[string]caller{
			"grpc":       unary(channel(service)),
			"grpc_retry": unary(channel(service, grpc.WithDefaultServiceConfig(retryPolicy))),
			"get":        pooled(http.MethodGet, "http://"+service, ""),
			"post":       pooled(http.MethodPost, "http://"+service, "order"),
			"nginx":      pooled(http.MethodGet, fmt.Sprintf("http://%s/%d", proxy, index), ""),
		} {
			clients[name] = append(clients[name], one)
		}
		j.inLoop("stream", period, receiver(channel(service)))
	}
	for name, callers := range clients {
		j.atRate(name, callers...)
	}
}

// startChannels calls one Service on two channels, of which one has a retry policy.
func startChannels(j *journal, service string) {
	j.atRate("grpc", unary(channel(service)))
	j.atRate("grpc_retry", unary(channel(service, grpc.WithDefaultServiceConfig(retryPolicy))))
}

func channel(service string, options ...grpc.DialOption) health.HealthClient {
	options = append(options, grpc.WithTransportCredentials(insecure.NewCredentials()))
	return health.NewHealthClient(must(grpc.NewClient(service, options...)))
}

func unary(client health.HealthClient) caller {
	return func(ctx context.Context) error {
		var header metadata.MD
		_, err := client.Check(ctx, &health.HealthCheckRequest{}, grpc.Header(&header))
		if err != nil && len(header) > 0 {
			return fmt.Errorf("%w: %w", errInterrupted, err)
		}
		return err
	}
}

// receiver waits for the next message of a stream, which it opens again after an error. It sends nothing meanwhile.
func receiver(client health.HealthClient) caller {
	var stream health.Health_WatchClient
	return func(ctx context.Context) (err error) {
		if stream == nil {
			// It waits for a connection, so that a lost stream counts only once.
			stream, err = client.Watch(ctx, &health.HealthCheckRequest{}, grpc.WaitForReady(true))
			if err != nil {
				return err
			}
		}
		if _, err = stream.Recv(); err != nil {
			stream = nil
		}
		return err
	}
}

func pooled(method, url, body string) caller {
	client := http.Client{Transport: http.DefaultTransport.(*http.Transport).Clone()}
	return func(ctx context.Context) error {
		response, err := client.Do(must(http.NewRequestWithContext(ctx, method, url, strings.NewReader(body))))
		if err != nil {
			return err
		}
		defer response.Body.Close()
		if _, err := io.Copy(io.Discard, response.Body); err != nil {
			return fmt.Errorf("%w: %w", errInterrupted, err)
		}
		if response.StatusCode != http.StatusOK {
			return errors.New(response.Status)
		}
		return nil
	}
}
