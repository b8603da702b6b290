# From the repository root: docker build -f host/deploy/Dockerfile -t quorate .

FROM rust:1.95.0-bookworm AS build
WORKDIR /src
COPY . .
RUN cargo build --profile packaged --locked --bin quorate
RUN python3 host/deploy/crate_licences.py >target/THIRD-PARTY-LICENSES

FROM debian:bookworm-slim
RUN apt-get update \
    && apt-get install -y --no-install-recommends ca-certificates \
    && rm -rf /var/lib/apt/lists/* \
    && useradd --uid 65532 --user-group --home-dir /var/lib/quorate --no-create-home quorate \
    && install -d -o quorate -g quorate -m 700 /var/lib/quorate
COPY --from=build /src/target/packaged/quorate /usr/bin/quorate
COPY --from=build /src/LICENSE /src/target/THIRD-PARTY-LICENSES /usr/share/doc/quorate/
USER 65532:65532
ENV HOME=/var/lib/quorate
VOLUME /var/lib/quorate
# The API, and traffic between nodes.
EXPOSE 7400 7401
ENTRYPOINT ["/usr/bin/quorate"]
CMD ["node", "start", "--dir", "/var/lib/quorate/node"]
