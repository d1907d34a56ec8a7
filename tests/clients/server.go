package main

import (
	"context"
	"fmt"
	"log"
	"net/http"
	"os"
	"os/signal"
	"syscall"
	"time"

	"google.golang.org/grpc"
	health "google.golang.org/grpc/health/grpc_health_v1"
)

// gRPC's health service has a call and a stream, so this program needs no generated code.
type service struct {
	health.UnimplementedHealthServer
}

func (service) Check(context.Context, *health.HealthCheckRequest) (*health.HealthCheckResponse, error) {
	return &health.HealthCheckResponse{}, nil
}

func (service) Watch(_ *health.HealthCheckRequest, stream health.Health_WatchServer) error {
	for {
		if err := stream.Send(&health.HealthCheckResponse{}); err != nil {
			return err
		}
		time.Sleep(100 * time.Millisecond)
	}
}

// serve answers HTTP/1.1 with its pod's name, and gRPC on the same port. After SIGTERM, calls have a second to finish.
func serve() {
	name, rpc := must(os.Hostname()), grpc.NewServer()
	health.RegisterHealthServer(rpc, service{})
	server := http.Server{Protocols: new(http.Protocols)}
	server.Protocols.SetHTTP1(true)
	server.Protocols.SetUnencryptedHTTP2(true)
	server.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.ProtoMajor == 2 {
			rpc.ServeHTTP(w, r)
		} else {
			fmt.Fprintln(w, name)
		}
	})
	terminated := make(chan os.Signal, 1)
	signal.Notify(terminated, syscall.SIGTERM)
	go func() { log.Print(server.ListenAndServe()) }()
	<-terminated
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	if err := server.Shutdown(ctx); err != nil {
		log.Print(err)
	}
}
