AWSTemplateFormatVersion: "2010-09-09"
Description: A Corewheel replica set of three nodes in existing subnets.

Parameters:
  Image: {Type: "AWS::EC2::Image::Id", Description: An image built with cloud-init.yaml.}
  KeyName: {Type: "AWS::EC2::KeyPair::KeyName"}
  Vpc: {Type: "AWS::EC2::VPC::Id"}
  # In different zones. They must reach Secrets Manager and S3.
  Subnet1: {Type: "AWS::EC2::Subnet::Id"}
  Subnet2: {Type: "AWS::EC2::Subnet::Id"}
  Subnet3: {Type: "AWS::EC2::Subnet::Id"}
  Addresses:
    Type: String
    Description: A free private address in each subnet, in the same order.
    AllowedPattern: '^(((25[0-5]|2[0-4]\d|1?\d?\d)\.){3}(25[0-5]|2[0-4]\d|1?\d?\d)(,(?!$)|$)){3}$'
    ConstraintDescription: must be three IPv4 addresses, separated by commas
  ClientCidr:
    Type: String
    Description: The network that may use the client ports and SSH.
    AllowedPattern: '^((25[0-5]|2[0-4]\d|1?\d?\d)\.){3}(25[0-5]|2[0-4]\d|1?\d?\d)/([89]|[12]\d|3[0-2])$'
    ConstraintDescription: must be an IPv4 network with a prefix length from 8 to 32
  InstanceType: {Type: String, Default: r7i.large}
  DiskGiB: {Type: Number, Default: 100, MinValue: 32, MaxValue: 2048}
  BackupBucket:
    Type: String
    Default: ""
    Description: An existing bucket in this region. If empty, the stack creates one.
    AllowedPattern: '^([a-z0-9][a-z0-9.-]{1,61}[a-z0-9])?$'
    ConstraintDescription: must be the name of a bucket, without s3://
  TlsPemArn:
    Type: String
    Default: ""
    Description: A secret in this region with a certificate chain and its key, as one PEM text. It closes plaintext.
    AllowedPattern: '^(arn:[a-z-]+:secretsmanager:[a-z0-9-]+:\d{12}:secret:[\w/+=.@-]+)?$'
    ConstraintDescription: must be the full ARN of a secret in Secrets Manager

Conditions:
  HasTls: !Not [!Equals [!Ref TlsPemArn, ""]]
  CreatesBucket: !Equals [!Ref BackupBucket, ""]

Resources:
  # The disks outlive the stack, and accept only this password.
  Password:
    Type: AWS::SecretsManager::Secret
    DeletionPolicy: Retain
    UpdateReplacePolicy: Retain
    Properties:
      GenerateSecretString: {PasswordLength: 48, ExcludePunctuation: true}
  PeerSecret:
    Type: AWS::SecretsManager::Secret
    Properties:
      GenerateSecretString: {PasswordLength: 48, ExcludePunctuation: true}
  Bucket:
    Type: AWS::S3::Bucket
    Condition: CreatesBucket
    DeletionPolicy: Retain
    UpdateReplacePolicy: Retain
    Properties:
      PublicAccessBlockConfiguration: {BlockPublicAcls: true, BlockPublicPolicy: true, IgnorePublicAcls: true, RestrictPublicBuckets: true}
      LifecycleConfiguration:
        Rules: [{Status: Enabled, AbortIncompleteMultipartUpload: {DaysAfterInitiation: 1}}]
  Role:
    Type: AWS::IAM::Role
    Properties:
      AssumeRolePolicyDocument:
        Version: "2012-10-17"
        Statement: [{Effect: Allow, Action: "sts:AssumeRole", Principal: {Service: ec2.amazonaws.com}}]
      Policies:
        - PolicyName: secrets
          PolicyDocument:
            Version: "2012-10-17"
            Statement:
              - Effect: Allow
                Action: "secretsmanager:GetSecretValue"
                Resource: [!Ref Password, !Ref PeerSecret, !If [HasTls, !Ref TlsPemArn, !Ref "AWS::NoValue"]]
        - PolicyName: backups
          PolicyDocument:
            Version: "2012-10-17"
            Statement:
              # Not limited to the prefix, or S3 would report a missing object as denied.
              - Effect: Allow
                Action: "s3:ListBucket"
                Resource: !Sub
                  - "arn:${AWS::Partition}:s3:::${Name}"
                  - {Name: !If [CreatesBucket, !Ref Bucket, !Ref BackupBucket]}
              - Effect: Allow
                Action: ["s3:GetObject", "s3:PutObject", "s3:DeleteObject", "s3:AbortMultipartUpload"]
                Resource: !Sub
                  - "arn:${AWS::Partition}:s3:::${Name}/${AWS::StackName}/*"
                  - {Name: !If [CreatesBucket, !Ref Bucket, !Ref BackupBucket]}
  Profile:
    Type: AWS::IAM::InstanceProfile
    Properties: {Roles: [!Ref Role]}
  Firewall:
    Type: AWS::EC2::SecurityGroup
    Properties:
      GroupDescription: Corewheel nodes
      VpcId: !Ref Vpc
      SecurityGroupIngress:
        - {Description: SSH, IpProtocol: tcp, FromPort: 22, ToPort: 22, CidrIp: !Ref ClientCidr}
        - {Description: SQL, IpProtocol: tcp, FromPort: 5433, ToPort: 5433, CidrIp: !Ref ClientCidr}
        - Fn::If:
            - HasTls
            - {Description: RESP over TLS, IpProtocol: tcp, FromPort: 6380, ToPort: 6380, CidrIp: !Ref ClientCidr}
            - {Description: RESP, IpProtocol: tcp, FromPort: 6379, ToPort: 6379, CidrIp: !Ref ClientCidr}
        - {Description: RESP per core, IpProtocol: tcp, FromPort: 6479, ToPort: 6734, CidrIp: !Ref ClientCidr}
        - {Description: HTTP, IpProtocol: tcp, FromPort: 8379, ToPort: 8379, CidrIp: !Ref ClientCidr}
        - {Description: gRPC, IpProtocol: tcp, FromPort: 9379, ToPort: 9379, CidrIp: !Ref ClientCidr}
  PeerIngress:
    Type: AWS::EC2::SecurityGroupIngress
    Properties: {GroupId: !Ref Firewall, SourceSecurityGroupId: !Ref Firewall, IpProtocol: tcp, FromPort: 7379, ToPort: 7379}
  Launch:
    Type: AWS::EC2::LaunchTemplate
    Properties:
      LaunchTemplateData:
        ImageId: !Ref Image
        InstanceType: !Ref InstanceType
        KeyName: !Ref KeyName
        IamInstanceProfile: {Arn: !GetAtt Profile.Arn}
        SecurityGroupIds: [!Ref Firewall]
        MetadataOptions: {HttpTokens: required}
        BlockDeviceMappings:
          - DeviceName: /dev/xvda
            Ebs: {VolumeType: gp3, VolumeSize: !Ref DiskGiB, Encrypted: true, DeleteOnTermination: false}
        UserData:
          Fn::Base64: !Sub
            - |
              #!/bin/bash
              set -euo pipefail
              secret() { aws secretsmanager get-secret-value --region ${AWS::Region} --secret-id "$1" --query SecretString --output text; }
              # A command of its own, so that a failure stops the script instead of leaving plaintext open.
              if [ -n "${TlsPemArn}" ]; then TLS_PEM=$(secret "${TlsPemArn}"); export TLS_PEM; fi
              PASSWORD=$(secret ${Password}) PEER_SECRET=$(secret ${PeerSecret}) \
                  corewheel-configure-node "$(hostname -I | cut -d ' ' -f 1)" ${Addresses}
              echo 'backup-to = "s3://${Name}/${AWS::StackName}"' >>/etc/corewheel/corewheel.toml
              (umask 077; echo AWS_REGION=${AWS::Region} >>/etc/default/corewheel)
              systemctl enable --now --no-block corewheel
            - {Name: !If [CreatesBucket, !Ref Bucket, !Ref BackupBucket]}
  Node1:
    Type: AWS::EC2::Instance
    Properties:
      LaunchTemplate: {LaunchTemplateId: !Ref Launch, Version: !GetAtt Launch.DefaultVersionNumber}
      SubnetId: !Ref Subnet1
      PrivateIpAddress: !Select [0, !Split [",", !Ref Addresses]]
  Node2:
    Type: AWS::EC2::Instance
    Properties:
      LaunchTemplate: {LaunchTemplateId: !Ref Launch, Version: !GetAtt Launch.DefaultVersionNumber}
      SubnetId: !Ref Subnet2
      PrivateIpAddress: !Select [1, !Split [",", !Ref Addresses]]
  Node3:
    Type: AWS::EC2::Instance
    Properties:
      LaunchTemplate: {LaunchTemplateId: !Ref Launch, Version: !GetAtt Launch.DefaultVersionNumber}
      SubnetId: !Ref Subnet3
      PrivateIpAddress: !Select [2, !Split [",", !Ref Addresses]]

Outputs:
  PasswordSecret: {Value: !Ref Password}
  BackupStore:
    Value: !Sub
      - "s3://${Name}/${AWS::StackName}"
      - {Name: !If [CreatesBucket, !Ref Bucket, !Ref BackupBucket]}
