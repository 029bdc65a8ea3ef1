# Builds the container image of Limpet. It contains only a static program, without a shell, which doesn't run as root.
# Build the image in the top directory of the repository:
#
#   docker build -f deploy/Dockerfile -t limpet .
#
# Mount a volume for the data at /var/lib/limpet. It must belong to the user with the ID 65532.
FROM golang:1.26-bookworm AS build
WORKDIR /src
COPY go.mod go.sum ./
RUN go mod download
COPY . .
RUN CGO_ENABLED=0 go build -trimpath -tags grpcnotrace -ldflags "-s -w" -o /out/limpet ./cmd/limpet \
	&& install -D -m 0644 LICENSE /out/doc/LICENSE && go run ./scripts/tools/notices -o /out/doc/THIRD-PARTY-NOTICES \
	&& install -d -m 0700 /out/state && install -d -m 1777 /out/tmp

FROM scratch
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
COPY --from=build /out/limpet /usr/local/bin/limpet
COPY --from=build /out/doc /usr/share/doc/limpet
COPY --from=build /out/tmp /tmp
COPY --from=build --chown=65532:65532 /out/state /var/lib/limpet
USER 65532:65532
EXPOSE 7077 7078 7946/tcp 7946/udp 8888
VOLUME /var/lib/limpet
STOPSIGNAL SIGTERM
ENTRYPOINT ["/usr/local/bin/limpet"]
CMD ["server"]
