# Three control planes and an autoscaling group of workers, in an existing private subnet on AWS.
# The subnet needs a NAT gateway for downloads. See docs/cloud-init.md.
#
#   kubeboot cloud-init --control-plane-endpoint 10.0.1.10 --token-ttl 0 --install-packages \
#     --download-url URL --download-sha256 SUM
#   tofu init
#   tofu apply -var bootstrap=true -var endpoint_address=10.0.1.10 -var subnet_id=ID -var image_id=ID \
#     -var key_name=NAME -var admin_cidr=10.0.0.0/24
#   kubectl --kubeconfig user-data/admin.conf get nodes
#
# Pass bootstrap=true only to create the cluster, and never store it in a file. Without it, every control
# plane that OpenTofu recreates joins the existing cluster through the load balancer; see "Replace a control
# plane" in the manual. The state contains the user data, so encrypt it.

terraform {
  required_providers {
    aws = { source = "hashicorp/aws" }
  }
}

variable "bootstrap" {
  description = "Whether the first control plane creates a new cluster. Set it only for the first apply."
  type        = bool
  default     = false
}

variable "endpoint_address" {
  description = "The unused address in the subnet that was passed to --control-plane-endpoint."
  type        = string
}

variable "subnet_id" {
  description = "The subnet of all machines."
  type        = string
}

variable "image_id" {
  description = "A Debian 12 or 13 image for amd64."
  type        = string
}

variable "key_name" {
  description = "The SSH key pair for later maintenance, such as upgrades."
  type        = string
}

variable "admin_cidr" {
  description = "The addresses that may use the Kubernetes API and SSH."
  type        = string
}

locals {
  user_data = {
    for role in ["first-control-plane", "control-plane", "worker"] :
    role => sensitive(filebase64("${path.module}/user-data/${role}.yaml"))
  }
}

data "aws_subnet" "cluster" {
  id = var.subnet_id
}

resource "aws_security_group" "cluster" {
  vpc_id = data.aws_subnet.cluster.vpc_id

  ingress {
    protocol  = "-1"
    from_port = 0
    to_port   = 0
    self      = true
  }

  dynamic "ingress" {
    for_each = [22, 8443]
    content {
      protocol    = "tcp"
      from_port   = ingress.value
      to_port     = ingress.value
      cidr_blocks = [var.admin_cidr]
    }
  }

  egress {
    protocol    = "-1"
    from_port   = 0
    to_port     = 0
    cidr_blocks = ["0.0.0.0/0"]
  }
}

resource "aws_lb" "api" {
  load_balancer_type = "network"
  internal           = true
  security_groups    = [aws_security_group.cluster.id]

  subnet_mapping {
    subnet_id            = var.subnet_id
    private_ipv4_address = var.endpoint_address
  }
}

resource "aws_lb_target_group" "api" {
  vpc_id   = data.aws_subnet.cluster.vpc_id
  protocol = "TCP"
  port     = 6443

  # Otherwise, a control plane cannot reach itself through the load balancer.
  preserve_client_ip = false

  health_check {
    protocol            = "HTTPS"
    path                = "/readyz"
    interval            = 10
    timeout             = 5
    healthy_threshold   = 2
    unhealthy_threshold = 2
  }
}

resource "aws_lb_listener" "api" {
  load_balancer_arn = aws_lb.api.arn
  protocol          = "TCP"
  port              = 8443

  default_action {
    type             = "forward"
    target_group_arn = aws_lb_target_group.api.arn
  }
}

resource "aws_lb_target_group_attachment" "api" {
  count            = length(aws_instance.control_plane)
  target_group_arn = aws_lb_target_group.api.arn
  target_id        = aws_instance.control_plane[count.index].id
}

resource "aws_instance" "control_plane" {
  count                  = 3
  ami                    = var.image_id
  instance_type          = "t3.medium"
  key_name               = var.key_name
  subnet_id              = var.subnet_id
  vpc_security_group_ids = [aws_security_group.cluster.id]
  user_data_base64       = local.user_data[var.bootstrap && count.index == 0 ? "first-control-plane" : "control-plane"]

  root_block_device {
    volume_size = 40
  }

  # With a hop limit of 1, only the host network can read the user data.
  metadata_options {
    http_endpoint               = "enabled"
    http_tokens                 = "required"
    http_put_response_hop_limit = 1
  }

  # No machine may take the endpoint's address first.
  depends_on = [aws_lb_listener.api]

  # Neither a new image nor the end of the bootstrap may replace an etcd member.
  lifecycle {
    ignore_changes = [ami, user_data_base64]
  }
}

resource "aws_launch_template" "worker" {
  image_id               = var.image_id
  instance_type          = "t3.medium"
  key_name               = var.key_name
  vpc_security_group_ids = [aws_security_group.cluster.id]
  user_data              = local.user_data["worker"]

  block_device_mappings {
    device_name = "/dev/xvda"
    ebs {
      volume_size = 40
    }
  }

  metadata_options {
    http_endpoint               = "enabled"
    http_tokens                 = "required"
    http_put_response_hop_limit = 1
  }
}

resource "aws_autoscaling_group" "workers" {
  min_size            = 2
  max_size            = 10
  vpc_zone_identifier = [var.subnet_id]
  depends_on          = [aws_lb_listener.api]

  launch_template {
    id      = aws_launch_template.worker.id
    version = aws_launch_template.worker.latest_version
  }
}
