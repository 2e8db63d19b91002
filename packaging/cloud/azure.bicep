// A Corewheel replica set of three nodes in an existing subnet, one in each availability zone.

@description('The resource ID of an image built with cloud-init.yaml.')
param imageId string
param subnetId string

@description('Free private addresses in the subnet.')
@minLength(3)
@maxLength(3)
param addresses string[]

@description('The network that may use the client ports and SSH.')
param clientCidr string
param sshPublicKey string
param adminUsername string = 'debian'

@secure()
@minLength(16)
param password string

@secure()
@minLength(16)
param peerSecret string

@description('A certificate chain and its key as one PEM text, as Key Vault returns them. It closes plaintext.')
@secure()
param tlsPem string = ''

@minValue(32)
@maxValue(2048)
param diskGiB int = 128
param vmSize string = 'Standard_E2s_v5'
param name string = 'corewheel'
param location string = resourceGroup().location

var respPort = empty(tlsPem) ? '6379' : '6380'
var rules = [
  { access: 'Allow', sourceAddressPrefix: clientCidr, destinationPortRanges: ['22', '5433', respPort, '6479-6734', '8379', '9379'] }
  { access: 'Allow', sourceAddressPrefixes: addresses, destinationPortRange: '7379' }
  // The default rules would admit the whole virtual network.
  { access: 'Deny', sourceAddressPrefix: 'VirtualNetwork', destinationPortRange: '*' }
]
var inbound = { direction: 'Inbound', protocol: 'Tcp', sourcePortRange: '*', destinationAddressPrefix: '*' }

resource firewall 'Microsoft.Network/networkSecurityGroups@2023-09-01' = {
  name: name
  location: location
  properties: {
    securityRules: [for (rule, i) in rules: { name: 'rule-${i}', properties: union(inbound, rule, { priority: 100 + i }) }]
  }
}

resource interfaces 'Microsoft.Network/networkInterfaces@2023-09-01' = [for (address, i) in addresses: {
  name: '${name}-${i}'
  location: location
  properties: {
    enableAcceleratedNetworking: true
    networkSecurityGroup: { id: firewall.id }
    ipConfigurations: [
      { name: 'primary', properties: { subnet: { id: subnetId }, privateIPAllocationMethod: 'Static', privateIPAddress: address } }
    ]
  }
}]

resource nodes 'Microsoft.Compute/virtualMachines@2023-09-01' = [for i in range(0, 3): {
  name: '${name}-${i}'
  location: location
  zones: [string(i + 1)]
  properties: {
    hardwareProfile: { vmSize: vmSize }
    networkProfile: { networkInterfaces: [{ id: interfaces[i].id }] }
    storageProfile: {
      imageReference: { id: imageId }
      osDisk: {
        createOption: 'FromImage'
        deleteOption: 'Detach'
        caching: 'ReadOnly'
        diskSizeGB: diskGiB
        managedDisk: { storageAccountType: 'Premium_LRS' }
      }
    }
    osProfile: {
      computerName: '${name}-${i}'
      adminUsername: adminUsername
      linuxConfiguration: {
        disablePasswordAuthentication: true
        ssh: { publicKeys: [{ path: join(['/home', adminUsername, '.ssh/authorized_keys'], '/'), keyData: sshPublicKey }] }
      }
    }
  }
}]

// The script receives the parameters as environment variables, each of one line.
var script = '''
set -e
TLS_PEM=$(echo "$TLS_BASE64" | base64 --decode) /usr/local/sbin/corewheel-configure-node "$ADDRESS" "$ADDRESSES"
systemctl enable --now --no-block corewheel
'''
var tlsParameters = empty(tlsPem) ? [] : [{ name: 'TLS_BASE64', value: base64(tlsPem) }]

resource configure 'Microsoft.Compute/virtualMachines/runCommands@2023-09-01' = [for (address, i) in addresses: {
  parent: nodes[i]
  name: 'configure'
  location: location
  properties: {
    source: { script: script }
    parameters: [{ name: 'ADDRESS', value: address }, { name: 'ADDRESSES', value: join(addresses, ',') }]
    protectedParameters: concat([{ name: 'PASSWORD', value: password }, { name: 'PEER_SECRET', value: peerSecret }], tlsParameters)
    treatFailureAsDeploymentFailure: true
  }
}]
