// A network with latency, for kernels without netem.
//
// Usage: delay MICROSECONDS HOST...
// Creates the tun device hostN for each number N, and delivers each IPv4 packet after the delay to the device whose
// number is the last byte of its destination.
#define _GNU_SOURCE
#include <err.h>
#include <fcntl.h>
#include <linux/if.h>
#include <linux/if_tun.h>
#include <poll.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/ioctl.h>
#include <sys/prctl.h>
#include <time.h>
#include <unistd.h>

enum { HOSTS_MAX = 256, QUEUE_LENGTH = 1024, PACKET_BYTES = 65536, IP_HEADER_BYTES = 20 };

// All packets have the same delay, so they leave in the order of their arrival.
static struct {
    int64_t due_ns;
    ssize_t length;
    unsigned char bytes[PACKET_BYTES];
} queue[QUEUE_LENGTH];
static unsigned received, delivered;
static int device_of[HOSTS_MAX];

static int64_t now_ns(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec * INT64_C(1000000000) + time.tv_nsec;
}

static int create_device(int host) {
    struct ifreq request = {.ifr_flags = IFF_TUN | IFF_NO_PI};
    snprintf(request.ifr_name, IFNAMSIZ, "host%d", host);

    int device = open("/dev/net/tun", O_RDWR);
    if (device < 0 || ioctl(device, TUNSETIFF, &request) < 0) err(1, "cannot create %s", request.ifr_name);
    return device;
}

static void receive(int device, int64_t delay_ns) {
    typeof(queue[0]) *packet = &queue[received % QUEUE_LENGTH];
    packet->length = read(device, packet->bytes, PACKET_BYTES);
    packet->due_ns = now_ns() + delay_ns;

    int is_ipv4 = packet->length >= IP_HEADER_BYTES && packet->bytes[0] >> 4 == 4;
    if (is_ipv4 && device_of[packet->bytes[IP_HEADER_BYTES - 1]]) received++;
}

// Returns the nanoseconds until the next packet is due, or -1 if the queue is empty.
static int64_t deliver(void) {
    for (; delivered != received; delivered++) {
        typeof(queue[0]) *packet = &queue[delivered % QUEUE_LENGTH];
        int64_t left_ns = packet->due_ns - now_ns();
        if (left_ns > 0) return left_ns;

        int device = device_of[packet->bytes[IP_HEADER_BYTES - 1]];
        if (write(device, packet->bytes, packet->length) < 0) warn("dropped a packet");
    }
    // Reusing the first slots keeps them in the processor's cache.
    received = delivered = 0;
    return -1;
}

int main(int argc, char **argv) {
    int count = argc - 2;
    if (count < 2 || count > HOSTS_MAX) errx(2, "usage: delay MICROSECONDS HOST...");

    struct pollfd devices[HOSTS_MAX];
    for (int nth = 0; nth < count; nth++) {
        int host = atoi(argv[nth + 2]) % HOSTS_MAX;
        device_of[host] = create_device(host);
        devices[nth] = (struct pollfd){.fd = device_of[host], .events = POLLIN};
    }

    int64_t delay_ns = atoll(argv[1]) * 1000;
    prctl(PR_SET_TIMERSLACK, 1);
    for (;;) {
        int64_t left_ns = deliver();
        struct timespec timeout = {left_ns / 1000000000, left_ns % 1000000000};
        // While the queue is full, packets wait in the devices.
        int polled = received - delivered + count <= QUEUE_LENGTH ? count : 0;
        if (ppoll(devices, polled, left_ns < 0 ? NULL : &timeout, NULL) < 0) err(1, "cannot poll");

        for (int nth = 0; nth < polled; nth++) {
            if (devices[nth].revents & POLLIN) receive(devices[nth].fd, delay_ns);
        }
    }
}
