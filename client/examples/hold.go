package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strconv"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/grpc"

	pb "glockwork/hold" // protoc's output for hold.proto
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

// now reads a clock that counts during suspend, unlike time.Now.
func now() float64 {
	var at unix.Timespec
	must(0, unix.ClockGettime(unix.CLOCK_BOOTTIME, &at))
	return float64(at.Nano()) / 1e9
}

func main() {
	conn := must(grpc.Dial("unix://"+os.Getenv("GLOCKWORK_AGENT")+"/hold", grpc.WithInsecure(), grpc.WithAuthority("localhost")))
	started := now() // before the call
	stream := must(pb.NewAgentClient(conn).Hold(context.Background()))
	must(0, stream.Send(&pb.HoldRequest{Name: []byte("nightly"), Mode: pb.HoldRequest_EX}))
	var state atomic.Pointer[pb.HoldReply]
	for !state.Load().GetGranted() {
		state.Store(must(stream.Recv()))
	}
	go func() { // keeps the newest reply
		for reply, err := stream.Recv(); err == nil; reply, err = stream.Recv() {
			state.Store(reply)
		}
	}()
	for step := must(strconv.Atoi(os.Getenv("STEPS"))); step > 0; step-- {
		checked := now()
		if checked >= started+float64(state.Load().BelieveMs)/1000 {
			log.Fatal("the lock is lost")
		}
		fmt.Println("working at", checked, "with token", state.Load().Token)
		time.Sleep(50 * time.Millisecond)
	}
	must(0, stream.CloseSend()) // gives the lock back
}
