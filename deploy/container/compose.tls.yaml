# Adds TLS for all protocols to compose.yaml. Run in this directory:
#
#   docker compose --file compose.yaml --file compose.tls.yaml up --detach
#   docker compose cp node-1:/etc/warren-tls/ca.pem .
#
# Clients verify the nodes with ca.pem. Other containers use the standard TLS ports. On this
# machine, each TLS port is the plain port plus 10: 5682 to 5684 for AMQP, 9102 to 9104 for
# Kafka, and so on. The management ports accept both HTTP and HTTPS. The plain ports stay open.

x-node: &node
  depends_on:
    certificate: {condition: service_completed_successfully}
  volumes: ["tls:/etc/warren-tls:ro"]

x-environment: &environment
  WARREN_TLS__CERTIFICATE: &certificate /etc/warren-tls/server.pem
  WARREN_TLS__KEY: &key /etc/warren-tls/server-key.pem
  WARREN_TLS__LISTEN: "[::]:5671"
  WARREN_HTTP__CERTIFICATE: *certificate
  WARREN_HTTP__KEY: *key
  WARREN_HTTP__ADMIT_WITHOUT_TLS: "true"
  WARREN_MQTT__TLS_LISTEN: "[::]:8883"
  WARREN_STOMP__TLS_LISTEN: "[::]:61614"
  WARREN_WEB_MQTT__TLS_LISTEN: "[::]:15676"
  WARREN_WEB_STOMP__TLS_LISTEN: "[::]:15673"
  WARREN_WEB_AMQP__TLS_LISTEN: "[::]:15677"
  WARREN_KAFKA__TLS_LISTEN: "[::]:9093"
  WARREN_KAFKA__EXTERNAL_TLS_LISTEN: "[::]:9095"
  WARREN_STREAM__TLS_LISTEN: "[::]:5551"
  WARREN_STREAM__EXTERNAL_TLS_LISTEN: "[::]:5553"

services:
  # Creates a CA and one certificate for all nodes, unless an unexpired certificate exists. The
  # CA's key is not stored, so a client that trusts the CA trusts no other certificate.
  certificate:
    image: warren
    pull_policy: never
    restart: "no"
    read_only: true
    cap_drop: [ALL]
    security_opt: [no-new-privileges:true]
    depends_on:
      secret: {condition: service_completed_successfully}
    environment:
      NAMES: DNS:node-1,DNS:node-2,DNS:node-3,DNS:localhost,IP:127.0.0.1
    entrypoint:
      - bash
      - -ec
      - |
        cd /var/lib/warren
        if [[ -s server.pem ]] && openssl x509 -in server.pem -noout -checkend 0; then exit; fi
        new_key() { openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256; }
        ca_key=$$(new_key)
        (umask 077 && new_key >server-key.pem)
        openssl req -x509 -days 825 -subj "/CN=Warren evaluation CA" -key <(echo "$$ca_key") -out ca.pem \
          -addext keyUsage=critical,keyCertSign
        openssl req -x509 -days 825 -subj /CN=warren -key server-key.pem -out server.new \
          -CA ca.pem -CAkey <(echo "$$ca_key") -addext basicConstraints=CA:FALSE \
          -addext extendedKeyUsage=serverAuth -addext "subjectAltName=$$NAMES"
        mv server.new server.pem
    # A new volume gets the owner of the directory that it is first mounted on.
    volumes: ["tls:/var/lib/warren"]
  node-1:
    <<: *node
    environment:
      <<: *environment
      WARREN_KAFKA__EXTERNAL_TLS_PORT: 9102
      WARREN_STREAM__EXTERNAL_TLS_PORT: 5562
    ports:
      - "127.0.0.1:5682:5671" # AMQP
      - "127.0.0.1:9102:9095" # Kafka
      - "127.0.0.1:5562:5553" # streams
      - "127.0.0.1:1893:8883" # MQTT
      - "127.0.0.1:61623:61614" # STOMP
      - "127.0.0.1:15685:15676" # MQTT over WebSocket
      - "127.0.0.1:15688:15677" # AMQP 1.0 over WebSocket
      - "127.0.0.1:15691:15673" # STOMP over WebSocket
  node-2:
    <<: *node
    environment:
      <<: *environment
      WARREN_KAFKA__EXTERNAL_TLS_PORT: 9103
      WARREN_STREAM__EXTERNAL_TLS_PORT: 5563
    ports:
      - "127.0.0.1:5683:5671"
      - "127.0.0.1:9103:9095"
      - "127.0.0.1:5563:5553"
      - "127.0.0.1:1894:8883"
      - "127.0.0.1:61624:61614"
      - "127.0.0.1:15686:15676"
      - "127.0.0.1:15689:15677"
      - "127.0.0.1:15692:15673"
  node-3:
    <<: *node
    environment:
      <<: *environment
      WARREN_KAFKA__EXTERNAL_TLS_PORT: 9104
      WARREN_STREAM__EXTERNAL_TLS_PORT: 5564
    ports:
      - "127.0.0.1:5684:5671"
      - "127.0.0.1:9104:9095"
      - "127.0.0.1:5564:5553"
      - "127.0.0.1:1895:8883"
      - "127.0.0.1:61625:61614"
      - "127.0.0.1:15687:15676"
      - "127.0.0.1:15690:15677"
      - "127.0.0.1:15693:15673"

volumes:
  tls:
